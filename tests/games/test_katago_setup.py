"""The KataGo example on a machine as bare as a PyTorch image, with stand-ins for its downloads and its GPU."""

import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

EXAMPLE = Path(__file__).parents[2] / "examples" / "katago"
TOOLS = ("bash", "cat", "chmod", "gzip", "head", "ln", "mkdir", "mv", "rm", "tar")
APP_IMAGE = """#!/bin/sh
[ "$1" = --appimage-extract ] || { echo "cannot mount an AppImage without FUSE" >&2; exit 127; }
mkdir squashfs-root
printf '#!/bin/sh\\necho "Using BACKEND backend with $LD_LIBRARY_PATH"' > squashfs-root/AppRun
chmod +x squashfs-root/AppRun
"""
SHOW = '. ./settings.sh; "$engine" version; echo "$settings"'


def put(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


@pytest.fixture
def machine(tmp_path):
    shutil.copytree(EXAMPLE, tmp_path / "my game")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "image"], check=True)
    for tool in TOOLS:
        (tmp_path / "image/bin" / tool).symlink_to(shutil.which(tool))
    put(tmp_path / "image/bin/uname", "#!/bin/sh\necho x86_64")
    put(tmp_path / "image/bin/grep", '#!/bin/sh\n[ "$2" = avx2 ]')
    [packages] = tmp_path.glob("image/lib/*/site-packages")
    put(packages / "pip/__main__.py", "import sys; print(*sys.argv[1:], file=open('pip.log', 'a'))")
    put(packages / "torch.py", "def ones(size, device): raise RuntimeError('CUDA unknown error')")
    put(packages / "nvidia/cublas/lib/libcublas.so.12")
    put(packages / "nvidia/cudnn/lib/libcudnn.so.9")
    (releases := tmp_path / "releases/download/v1.16.4").mkdir(parents=True)
    for build, backend in (("eigenavx2", "Eigen(CPU)"), ("eigen", "plain Eigen"), ("cuda12.8-cudnn9.8.0", "CUDA")):
        with zipfile.ZipFile(releases / f"katago-v1.16.4-{build}-linux-x64.zip", "w") as release:
            release.writestr("katago", APP_IMAGE.replace("BACKEND", backend))
    (tags := tmp_path / "archive/refs/tags").mkdir(parents=True)
    with tarfile.open(tags / "v1.16.4.tar.gz", "w:gz") as source:
        for name in ("python/train.py", "cpp/configs/match_example.cfg"):
            source.addfile(tarfile.TarInfo(f"KataGo-1.16.4/{name}"))
    return tmp_path


def bash(machine, *arguments, code=0, **variables):
    environment = {"PATH": str(machine / "image/bin"), "KATAGO_REPOSITORY": machine.as_uri()}
    environment |= {"size": "7", "seed": "1", "visits": "24", "games": "100", "threads": "0"} | variables
    ended = subprocess.run(
        ["bash", "-eu", *arguments],
        cwd=machine / "my game",
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == code, ended.stderr
    return ended.stdout + ended.stderr


def test_a_stage_with_a_gpu_plays_all_its_games_at_once_with_the_cuda_build_and_the_images_libraries(machine):
    put(machine / "image/bin/nvidia-smi", "#!/bin/sh")
    bash(machine, "setup.sh")
    assert "nvidia" not in (machine / "my game/pip.log").read_text()
    shown = bash(machine, "-c", SHOW, CUDA_VISIBLE_DEVICES="0", LD_LIBRARY_PATH="/driver")
    assert "CUDA backend" in shown and "nvidia/cudnn/lib:" in shown and "nvidia/cublas/lib:/driver" in shown
    assert "numGameThreads=100," in shown and "nnCacheSizePowerOfTwo=17," in shown
    shown = bash(machine, "-c", SHOW, CUDA_VISIBLE_DEVICES="")
    assert "(CPU)" in shown and "numGameThreads=1," in shown and "nnCacheSizePowerOfTwo=14," in shown
    shown = bash(machine, "-c", SHOW, threads="400")
    assert "raise games_per_item" in shown and "numGameThreads=100," in shown


def test_an_image_without_the_libraries_of_cuda_12_gets_them_from_pip(machine):
    put(machine / "image/bin/nvidia-smi", "#!/bin/sh")
    next(machine.rglob("libcublas.so.12")).unlink()
    assert "my game/.libraries/nvidia/" in bash(machine, "setup.sh")
    assert "nvidia-cublas-cu12" in (machine / "my game/pip.log").read_text()


def test_a_processor_without_avx2_gets_the_plain_build(machine):
    put(machine / "image/bin/grep", "#!/bin/sh\nexit 1")
    assert "plain Eigen" in bash(machine, "setup.sh")


def test_an_arm_processor_needs_an_engine_and_downloads_nothing_without_one(machine):
    put(machine / "image/bin/uname", "#!/bin/sh\necho aarch64")
    assert "no Linux build for aarch64" in bash(machine, "setup.sh", code=1)
    assert not (machine / "my game/.venv").exists()
    put(machine / "image/bin/compiled", "#!/bin/sh\necho my own engine")
    shown = bash(machine, "setup.sh", KATAGO="compiled")
    assert "my own engine" in shown and "x64" not in shown


def test_no_stage_falls_back_to_the_cpu(machine):
    bash(machine, "setup.sh")
    for script in ("selfplay.sh", "match.sh", "train.sh"):
        assert "this stage has a GPU" in bash(machine, script, *["1"] * 13, code=1, CUDA_VISIBLE_DEVICES="0")

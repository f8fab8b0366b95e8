"""pool.yaml as people write it."""

from __future__ import annotations

import pytest

from ringraft.pools.document import InvalidPool, dollars, order_of, pool_of, read, warnings

EXAMPLE = """\
name: cheap
provider: vast               # vast, runpod or slurm
gpu: RTX 4090
gpu_count: 1
machines_max: 20
price_max_per_hour: 0.45
budget: 500
image: pytorch/pytorch:…
idle_s: 300
worker: {allow_code: true}
slurm: {partition: gpu, time: "4:00:00", options: [--account=lab], ssh: login.example}
"""


def test_fields_that_the_provider_does_not_use_are_accepted_with_a_warning():
    pool = read(EXAMPLE.encode())
    order = order_of(pool)
    assert (order.site, order.price_max_micros, order.budget_micros) == ("vast", 450_000, 500_000_000)
    assert pool_of(order).worker == {"allow_code": True, "capabilities": {"labels": {"pool": "cheap"}}}
    assert [text.split()[0] for text in warnings(pool)] == ["slurm", "no"]
    pool = read(EXAMPLE.replace("provider: vast", "provider: slurm").encode())
    assert (order_of(pool).site, order_of(pool).budget_micros) == ("slurm at login.example", None)
    assert [text.split()[0] for text in warnings(pool)] == ["image", "budget"]


@pytest.mark.parametrize(
    "data",
    [
        EXAMPLE.replace("\n", "\r\n").encode("utf-8-sig"),
        EXAMPLE.replace("0.45", '"0.450"').replace('"4:00:00"', "4:00:00").replace("20", "020").encode(),
        EXAMPLE.replace("provider: vast", "provider: Vast.ai").encode(),
        f"---\n{EXAMPLE}machines_min:\n".encode(),
    ],
    ids=["windows", "numbers", "title", "empty field"],
)
def test_other_spellings_give_the_same_pool(data):
    assert read(data) == read(EXAMPLE.encode())


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("machines_max: 20\n", "", "such as machines_max: 4"),
        ("machines_max", "machine_max", "did you mean 'machines_max'"),
        ("machines_max", "max_machines", "'max_machines' is not a known field; did you mean 'machines_max'"),
        ("idle_s: 300", "machines_min: 21", "machines_min is 21, above machines_max (20)"),
        ("0.45", "$0.45", "('$0.45'); write dollars as a plain number"),
        ("0.45", "0,45", "('0,45'); write dollars as a plain number"),
        ("price_max_per_hour: 0.45\n", "", "price_max_per_hour is missing, and vast needs it"),
        ("idle_s: 300", "traffic_price_max_per_gb: 0.02", "it belongs under 'vast'"),
        ("idle_s: 300", "idle_s: 5m", "('5m'); write seconds"),
        ("name: cheap", "name: My Pool", "use lower-case letters"),
        ("provider: vast", "provider: vastai", "did you mean 'vast'"),
        ("allow_code", "allow_cod", "worker.allow_cod is not a setting of workers (did you mean allow_code?)"),
        ("allow_code: true", "slots: many", "worker.slots"),
        ("budget: 500", "budget: 500\nbudget: 5", "'budget' is in line 7 and again in line 8"),
        (EXAMPLE, "", "such as name: cheap"),
    ],
    ids=lambda text: text[:20],
)
def test_a_mistake_names_the_field_and_the_fix(old, new, said):
    with pytest.raises(InvalidPool) as raised:
        read(EXAMPLE.replace(old, new).encode())
    assert said in str(raised.value)


def test_small_amounts_keep_their_digits():
    amounts = (0, 0.3, 0.453, 0.0004, 0.00004, 1234.567)
    assert [dollars(one) for one in amounts] == ["$0.00", "$0.30", "$0.453", "$0.0004", "$0.00", "$1,234.57"]

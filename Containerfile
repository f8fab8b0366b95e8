# An image with one release of ringraft. Build in a checkout: podman build -t ringraft .
# Run: podman run -v ringraft:/var/lib/ringraft -p 8770:8770 ringraft node --voter --node-id n1 --bind 0.0.0.0:8770 …
# Workers with the same Python get their packages from the voters, and need no package index.
ARG PYTHON=3.14
FROM docker.io/library/python:${PYTHON}-slim AS build
WORKDIR /source
COPY requirements requirements
RUN python -m venv /opt/ringraft \
 && /opt/ringraft/bin/pip install --no-cache-dir --require-hashes --only-binary :all: -r requirements/build.txt \
 && /opt/ringraft/bin/pip install --no-cache-dir --require-hashes --no-deps --only-binary :all: --no-binary pysyncobj \
    --no-build-isolation -r requirements/run.txt
COPY pyproject.toml README.md CHANGELOG.md SECURITY.md LICENSE ./
COPY config config
COPY docs docs
COPY examples examples
COPY ringraft ringraft
# hatchling is in the lock; nothing is fetched here.
RUN /opt/ringraft/bin/pip install --no-cache-dir --no-index --no-deps --no-build-isolation .

FROM docker.io/library/python:${PYTHON}-slim
COPY --from=build /opt/ringraft /opt/ringraft
# For pools in Kubernetes. It supports servers that are one minor version older or newer.
COPY --from=registry.k8s.io/kubectl:v1.34.2 /bin/kubectl /usr/local/bin/kubectl
RUN useradd --system --home-dir /var/lib/ringraft --create-home ringraft
USER ringraft
WORKDIR /var/lib/ringraft
VOLUME /var/lib/ringraft
EXPOSE 8770
STOPSIGNAL SIGTERM
# With certificates: RINGRAFT_TLS__CERT_FILE, RINGRAFT_TLS__KEY_FILE and RINGRAFT_TLS__CA_FILE in the environment.
HEALTHCHECK --interval=10s --timeout=3s CMD ["/opt/ringraft/bin/python", "-c", \
  "import os, ssl, urllib.request; ca = os.environ.get('RINGRAFT_TLS__CA_FILE'); urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=ca) if ca else None)).open(('https' if ca else 'http') + '://127.0.0.1:8770/livez', timeout=2)"]
ENV RINGRAFT_NODE__DATA_DIR=/var/lib/ringraft/data
ENTRYPOINT ["/opt/ringraft/bin/python", "-m", "ringraft"]
CMD ["node", "--help"]

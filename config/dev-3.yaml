# Three voters on this machine. In three terminals:
#   bin/ringraft node --config config/dev-3.yaml --node-id n1 --set node.data_dir=data/n1
# Repeat that for n2 and n3. To add a worker:
#   bin/ringraft node --config config/dev-3.yaml --node-id w1 --port 0 --set node.data_dir=data/w1
cluster:
  voters:
    n1: 127.0.0.1:8770
    n2: 127.0.0.1:8771
    n3: 127.0.0.1:8772

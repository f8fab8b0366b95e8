"""What a worker tells the cluster: reports, output and metrics."""

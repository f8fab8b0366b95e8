"""Commands for nodes and cluster status."""

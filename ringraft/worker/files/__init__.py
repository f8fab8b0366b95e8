"""The files of an attempt: inputs, the working directory, checkpoints and artifacts."""

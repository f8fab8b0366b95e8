"""A worker that is started with a join token: how it enrols, and what it keeps of that."""

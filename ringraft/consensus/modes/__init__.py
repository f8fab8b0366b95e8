"""Leadership policies for the modes raft, bully and hybrid."""

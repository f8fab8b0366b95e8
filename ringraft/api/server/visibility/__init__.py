"""What a developer ships, and what it writes, is for developers.

A *job* is an item of ``ringraft run``. Its *content* is everything but its state, times, resources and metrics.

- ``viewer.py`` says who may see the content of jobs, and uploaded code.
- ``gate.py`` applies that to every request. No route has to ask for it.
- ``responses.py`` takes the content out of a response, by the types that its route declares.
- ``files.py`` knows which stored files are a job's or code.

A file's hash is withheld like its content, because the state knows a job's file only some time after its upload. So
listings and gossip do not name files, and an untrusted worker gets no copies to keep (``data/plan.py``).

Problems and notices have one text for all roles. They name a failed job instead of quoting its error.
"""

"""The bodies and queries of the API's requests, each declared once. ``base`` says how they are declared and used."""

"""Where machines come from. ``base`` has the interface, ``spec`` the input, and ``catalog`` opens a provider."""

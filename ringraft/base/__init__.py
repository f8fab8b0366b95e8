"""Small building blocks that depend on no other package of ringraft."""

"""Address selection, circuit breakers and retry back-off."""

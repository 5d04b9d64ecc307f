"""Generated sequences of requests for the API server."""

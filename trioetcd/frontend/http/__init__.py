"""The HTTP/1.1 front end: the JSON API, routing, and the plain pages."""

"""The dashboard at `/ui`.

The files in `static` are plain HTML, CSS and JavaScript modules, served unchanged. The dashboard reads and writes keys
through the JSON gateway with the logged-in user's permissions, which also apply to the member's own `queries.py`. A
strict Content Security Policy restricts it to its own files and member, so stored data can never run as a script.
"""

from trioetcd.frontend.ui.pages import ui_routes

__all__ = ["ui_routes"]

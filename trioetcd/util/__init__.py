"""Small helpers that import nothing else from trioetcd. Each stands alone, so open one when an import leads here."""

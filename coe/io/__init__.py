"""Files, tables and HTTP."""

"""The program's own files: strict reading, atomic writing and file permissions."""

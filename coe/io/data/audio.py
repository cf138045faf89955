"""Audio, which is not read: how it is recognised, and the way that works."""

from __future__ import annotations

from coe.errors import InvalidInput, Problem

ENDINGS = (".wav", ".flac", ".mp3", ".ogg", ".opus", ".m4a")
FOR_AUDIO = "save clips of equal length as the array x of an NPZ file, with their labels as y, and call the model from a function"


def is_audio(name: str, content: bytes = b"") -> bool:
    """True for the name or the content of an audio file."""
    is_wave = content[:4] == b"RIFF" and content[8:12] == b"WAVE"
    return name.lower().endswith(ENDINGS) or is_wave or content.startswith((b"fLaC", b"OggS", b"ID3"))


def no_audio(where: str) -> InvalidInput:
    """The refusal of data that are audio files."""
    return InvalidInput(Problem(where, "contains audio files, which are not supported", remedy=FOR_AUDIO))

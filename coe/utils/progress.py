"""Messages that are passed to a progress callback."""


class Announcement(str):
    """A sentence for the user, which a progress callback receives in place of a step's name."""

"""The answers of hosted models that a project has paid for, shared by all of its scoring jobs.

An answer is stored under a hash of the model's settings and the item, so it is found again in any table and at any
position. The items themselves are not stored. The cache is one SQLite file: every write is a transaction, so
concurrent jobs and killed ones leave it intact.
"""

from __future__ import annotations

import hashlib
import os
import sqlite3
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from coe.errors import Unavailable, check_version
from coe.io.storage.permissions import private_folder, private_mode
from coe.types import ABSTAINED
from coe.types.answer_cache import AnswerCacheLimits

VERSION = 1
SECONDS_PER_DAY = 86_400
BUSY_TIMEOUT_S = 120.0
"""The longest wait for another job's transaction."""
QUEUE_LIMIT_MAX_AGE_S = 7 * SECONDS_PER_DAY
"""The time for which the size of a provider's batch queue is remembered. Providers raise it as an account grows."""

_KEY_BYTES = 16
_KEYS_PER_QUERY = 900
_EVICTED_SHARE = 0.1
_FIELDS = "answer, reply, request_bytes, prompt_tokens, completion_tokens, cached_tokens, busy_s, paid_s"
_SCHEMA = (
    """CREATE TABLE IF NOT EXISTS answers (
        id INTEGER PRIMARY KEY, key BLOB UNIQUE, model INT, answer INT, reply TEXT, request_bytes INT,
        prompt_tokens INT, completion_tokens INT, cached_tokens INT, busy_s REAL, paid_s REAL)""",
    "CREATE INDEX IF NOT EXISTS by_model ON answers (model)",
    "CREATE TABLE IF NOT EXISTS batch_queues (model INTEGER PRIMARY KEY, max_bytes INT, measured_s REAL)",
    f"PRAGMA user_version = {VERSION}",
)


class CachedAnswer(NamedTuple):
    """A hosted model's answer to one item, with the measurements from which later requests are priced."""

    answer: int
    """A class index, or `ABSTAINED`."""
    reply: str
    """The start of the reply, if it named no class."""
    request_bytes: int
    prompt_tokens: int
    completion_tokens: int
    cached_tokens: int
    busy_s: float
    """This request's share of the time of all that were in flight with it; 0 if it was not timed."""
    paid_s: float
    """The time of the request."""


class AnswerCache:
    """The cache file. Any thread may use it."""

    def __init__(self, path: Path, limits: AnswerCacheLimits) -> None:
        self.path = path
        self.oldest_s = time.time() - limits.max_days * SECONDS_PER_DAY
        self._max_bytes = limits.max_gib * 2**30
        self._lock = threading.Lock()

        # SQLite gives the journal the permissions of the database.
        os.close(os.open(path, os.O_CREAT | os.O_RDWR, private_mode(private_folder(path.parent))))
        self._db = sqlite3.connect(path, timeout=BUSY_TIMEOUT_S, isolation_level=None, check_same_thread=False)
        try:
            self._prepare()
        except BaseException:
            self._db.close()
            raise

    def of_model(self, fingerprint: str) -> ModelAnswers:
        """Return the answers of the model with this fingerprint, which must cover all that affects them."""
        return ModelAnswers(self, fingerprint)

    def close(self) -> None:
        """Close the file."""
        with self._lock:
            self._db.close()

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """Provide the connection, and translate SQLite's errors."""
        try:
            with self._lock:
                yield self._db
        except sqlite3.OperationalError as error:
            remedy = "check the disk's free space and permissions, then run the same command to resume"
            raise Unavailable(f"{self.path}: {error}; {remedy}") from None
        except sqlite3.DatabaseError as error:
            remedy = "restore it from a backup, or delete it and pay for its answers again"
            raise Unavailable(f"{self.path}: {error}; {remedy}") from None

    @contextmanager
    def writing(self) -> Iterator[sqlite3.Connection]:
        """Provide the connection in a transaction, which ends by enforcing the size limit."""
        with self.reading() as db, db:
            db.execute("BEGIN IMMEDIATE")
            yield db
            self._evict_oldest()

    def _prepare(self) -> None:
        with self.reading() as db:
            (version,) = db.execute("PRAGMA user_version").fetchone()
            check_version(str(self.path), version, VERSION)
            if not version:
                db.execute("PRAGMA auto_vacuum = FULL")  # the file shrinks when answers are deleted

        with self.writing() as db:
            for statement in _SCHEMA:
                db.execute(statement)
            db.execute("DELETE FROM answers WHERE paid_s < ?", (self.oldest_s,))

    def _evict_oldest(self) -> None:
        while self._used_bytes() > self._max_bytes:
            (n_answers,) = self._db.execute("SELECT count(*) FROM answers").fetchone()
            if not n_answers:
                return

            oldest = "SELECT id FROM answers ORDER BY id LIMIT ?"
            self._db.execute(f"DELETE FROM answers WHERE id IN ({oldest})", (1 + int(_EVICTED_SHARE * n_answers),))

    def _used_bytes(self) -> int:
        query = "SELECT (page_count - freelist_count) * page_size FROM "
        query += "pragma_page_count(), pragma_freelist_count(), pragma_page_size()"
        return int(self._db.execute(query).fetchone()[0])


class ModelAnswers:
    """The part of the cache that belongs to one model."""

    def __init__(self, cache: AnswerCache, fingerprint: str) -> None:
        self._cache = cache
        self._salt = hashlib.sha256(fingerprint.encode()).digest()
        self._model_id = int.from_bytes(self._salt[:7])

    def keys(self, texts: Iterable[str]) -> list[bytes]:
        """Return the key of each item."""
        encoded = (text.encode(errors="surrogatepass") for text in texts)
        return [hashlib.blake2b(data, digest_size=_KEY_BYTES, key=self._salt).digest() for data in encoded]

    def get(self, keys: Sequence[bytes]) -> dict[bytes, CachedAnswer]:
        """Return the answers that are stored under any of these keys."""
        answers: dict[bytes, CachedAnswer] = {}
        with self._cache.reading() as db:
            for start in range(0, len(keys), _KEYS_PER_QUERY):
                chunk = keys[start : start + _KEYS_PER_QUERY]
                query = f"SELECT key, {_FIELDS} FROM answers WHERE key IN ({','.join('?' * len(chunk))})"
                answers |= {key: CachedAnswer(*fields) for key, *fields in db.execute(query, chunk)}
        return answers

    def put(self, answers: Mapping[bytes, CachedAnswer]) -> None:
        """Store answers. If a concurrent job has stored one for the same item, that one stays."""
        if not answers:
            return

        statement = f"INSERT OR IGNORE INTO answers (key, model, {_FIELDS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
        with self._cache.writing() as db:
            db.executemany(statement, [(key, self._model_id, *answer) for key, answer in answers.items()])

    def latest(self, count: int) -> list[CachedAnswer]:
        """Return the newest answers."""
        query = f"SELECT {_FIELDS} FROM answers WHERE model = ? ORDER BY id DESC LIMIT ?"
        with self._cache.reading() as db:
            return [CachedAnswer(*fields) for fields in db.execute(query, (self._model_id, count))]

    def delete_abstentions(self) -> None:
        """Delete the replies that named no class, so that their items are requested again."""
        with self._cache.writing() as db:
            db.execute("DELETE FROM answers WHERE model = ? AND answer = ?", (self._model_id, ABSTAINED))

    def batch_queue_bytes(self) -> int | None:
        """Return the size of the requests that the provider's batch queue has recently taken at once, if limited."""
        query = "SELECT max_bytes FROM batch_queues WHERE model = ? AND measured_s > ?"
        with self._cache.reading() as db:
            row = db.execute(query, (self._model_id, time.time() - QUEUE_LIMIT_MAX_AGE_S)).fetchone()
        return None if row is None else int(row[0])

    def save_batch_queue_bytes(self, max_bytes: int) -> None:
        """Remember the size of the requests that the provider's batch queue takes at once."""
        with self._cache.writing() as db:
            db.execute("REPLACE INTO batch_queues VALUES (?, ?, ?)", (self._model_id, max_bytes, time.time()))

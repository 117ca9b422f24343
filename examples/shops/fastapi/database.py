"""The pool and the sessions, with the settings that SQLAlchemy recommends for asyncio."""

import os

from sqlalchemy import make_url
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

# With asyncpg, the idle limit misses a worker that freezes while it prepares a statement.
engine = create_async_engine(make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql+psycopg"))
sessions = async_sessionmaker(engine, expire_on_commit=False)
# A sale must read the primary. If you add a read replica, route only `sessions` to it.
primary = async_sessionmaker(engine, expire_on_commit=False)

"""Connects Alembic to the shop's database and models."""

import asyncio

from alembic import context
from database import engine
from models import Base
from sqlalchemy import Connection


def migrate(connection: Connection) -> None:
    """Run the command that Alembic was given."""
    context.configure(connection, target_metadata=Base.metadata)
    context.run_migrations()


async def main() -> None:
    """Migrate in one transaction."""
    async with engine.begin() as connection:
        await connection.run_sync(migrate)
    await engine.dispose()


asyncio.run(main())

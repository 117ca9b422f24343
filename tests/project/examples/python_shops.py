"""How to migrate and start the Python shops in examples/shops."""

import subprocess
import sys

from tests.project.examples.shop_rush import Shop
from tests.support.source_tree import PROJECT


def python_shop(name, server, *migrations):
    folder = PROJECT / "examples/shops" / name

    def migrate(variables):
        for command in migrations:
            subprocess.run(
                [sys.executable, "-m", *command.split()], cwd=folder, env=variables, check=True, timeout=120
            )

    return Shop(
        lambda variables: [sys.executable, "-m", *server.format_map(variables).split()], migrate, folder
    )


# Each last command fails if the next generated migration would change a table, such as the marks.
FASTAPI = python_shop("fastapi", "uvicorn shop:app --port {PORT}", "alembic upgrade head", "alembic check")
DJANGO = python_shop(
    "django",
    "gunicorn shop.wsgi --threads 32 --bind 127.0.0.1:{PORT}",
    "django migrate --settings shop.settings",
    "django makemigrations --check --settings shop.settings",
)

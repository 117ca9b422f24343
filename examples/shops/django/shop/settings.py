"""Only the settings that have no usable default."""

import os
from urllib.parse import parse_qsl, unquote, urlsplit

_url = urlsplit(os.environ["DATABASE_URL"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.mysql" if _url.scheme == "mysql" else "django.db.backends.postgresql",
        "HOST": unquote(_url.hostname or ""),
        "PORT": _url.port,
        "USER": unquote(_url.username or ""),
        "PASSWORD": unquote(_url.password or ""),
        "NAME": unquote(_url.path.removeprefix("/")),
        "OPTIONS": dict(parse_qsl(_url.query)),
    }
}
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["shop"]
MIDDLEWARE = ["shop.views.login"]
ROOT_URLCONF = "shop.views"

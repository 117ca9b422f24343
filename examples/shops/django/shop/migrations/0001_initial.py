"""Create the shop's tables and the marks."""

from django.db import connection, migrations, models

from ticketing.fencing import marks_schema


def create(model: str, table: str, **fields: models.Field) -> migrations.CreateModel:
    """Create a table with Django's usual primary key."""
    key = models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")
    return migrations.CreateModel(model, [("id", key), *fields.items()], {"db_table": table})


class Migration(migrations.Migration):
    """Django leaves a table without a model alone, so the marks need none."""

    initial = True
    operations = (
        create("Customer", "customers", token=models.CharField(max_length=100, unique=True)),
        create("Seat", "seats", owner=models.ForeignKey("shop.Customer", models.PROTECT, null=True)),
        create(
            "Order",
            "orders",
            seat=models.ForeignKey("shop.Seat", models.PROTECT),
            customer=models.ForeignKey("shop.Customer", models.PROTECT),
        ),
        migrations.RunSQL(marks_schema(connection.vendor)),
    )

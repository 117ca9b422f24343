"""The shop's tables. They have no constraint against a second sale, so that the tests depend on the lock alone."""

from django.db import models


class Customer(models.Model):
    """A customer logs in with a token."""

    token = models.CharField(max_length=100, unique=True)

    class Meta:
        """All four shops use the same table names."""

        db_table = "customers"


class Seat(models.Model):
    """A seat is free until it has an owner."""

    owner = models.ForeignKey(Customer, models.PROTECT, null=True)

    class Meta:
        """The table's name."""

        db_table = "seats"


class Order(models.Model):
    """The record of one sale."""

    seat = models.ForeignKey(Seat, models.PROTECT)
    customer = models.ForeignKey(Customer, models.PROTECT)

    class Meta:
        """The table's name."""

        db_table = "orders"

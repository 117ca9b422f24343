"""The login, the sale and one other page."""

import logging
from collections.abc import Callable

from django.db import Error, connection
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from django.views.decorators.http import require_POST

from shop.models import Customer, Order, Seat
from ticketing import TicketBroker, TicketError
from ticketing.fencing import fenced_transaction

View = Callable[[HttpRequest], HttpResponse]
SOLD = {"detail": "the seat is sold; choose another"}

broker = TicketBroker.from_config()
logger = logging.getLogger(__name__)


def login(view: View) -> View:
    """Return middleware that finds the customer whose token a request carries."""

    def middleware(request: HttpRequest) -> HttpResponse:
        token = request.headers.get("Authorization", "").removeprefix("Bearer ")
        request.customer = Customer.objects.filter(token=token).first()
        if request.customer is None:
            return JsonResponse({"detail": "unknown token; log in again"}, status=401)
        return view(request)

    return middleware


def me(request: HttpRequest) -> HttpResponse:
    """Show the customer."""
    return JsonResponse({"id": request.customer.id})


@require_POST
def buy(request: HttpRequest, seat_id: int) -> HttpResponse:
    """Sell a seat."""
    seat = get_object_or_404(Seat, id=seat_id)
    if seat.owner_id is not None:  # Buyers of a sold seat need not queue.
        return JsonResponse(SOLD, status=409)
    try:
        with fenced_transaction(broker.lock(f"seat/{seat.id}", wait=30, lease=5), connection):
            # Another buyer may have bought it during the wait. `using` keeps a router from choosing a replica.
            seat.refresh_from_db(using=connection.alias)
            if seat.owner_id is not None:
                return JsonResponse(SOLD, status=409)
            seat.owner = request.customer
            seat.save()
            Order.objects.create(seat=seat, customer=request.customer)
    except TicketError as error:
        return JsonResponse({"detail": "nothing was sold; try again"}, status=error.http_status)
    except Error:  # For example, the idle limit has closed the connection.
        logger.exception("the sale of seat %d failed in the database", seat_id)
        return JsonResponse({"detail": "the database failed; check your orders, then try again"}, status=503)
    return JsonResponse({"seat": seat_id}, status=201)


urlpatterns = [path("me", me), path("seats/<int:seat_id>/buy", buy)]

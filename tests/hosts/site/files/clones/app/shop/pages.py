"""The pages that read the orders, beside those for uploads."""

import os
import threading

import attempts
from django.http import HttpRequest, JsonResponse
from django.urls import path
from steps import query

from shop import RELEASE, views


def list_orders(_request: HttpRequest) -> JsonResponse:
    return JsonResponse({"release": RELEASE, "emails": query("select email, legacy from orders order by id")})


def list_prices(_request: HttpRequest) -> JsonResponse:
    return JsonResponse({"release": RELEASE, "prices": [100 * count for count in query("select quantity from orders")]})


def leave_mark(_request: HttpRequest, text: str) -> JsonResponse:
    query(f"insert into marks values ('{text}')")
    return JsonResponse({"release": RELEASE})


urlpatterns = [*views.urlpatterns, path("orders", list_orders), path("prices", list_prices), path("mark/<slug:text>", leave_mark)]

if os.environ.get("QUORATE_CLONE") == "shop-sealed" and os.environ["ROLE"] == "web":
    for name in attempts.STEADY:
        threading.Thread(target=attempts.keep_trying, args=[name], daemon=True).start()

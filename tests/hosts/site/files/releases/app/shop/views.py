"""The shop's pages."""

import os
from pathlib import Path

from django.conf import settings
from django.http import HttpRequest, JsonResponse
from django.urls import path

from shop import FAULT, JOURNAL, RELEASE
from shop.models import Upload


def visit(request: HttpRequest) -> JsonResponse:
    # Only the health check asks for another name.
    if FAULT == "check" or (FAULT == "errors" and request.get_host() == "shop.example"):
        return JsonResponse({"release": RELEASE}, status=500)
    upload = Upload.objects.create(file=request.FILES["file"]) if request.method == "POST" else Upload.objects.last()
    return JsonResponse({"release": RELEASE, "newest": upload and upload.file.name})


def list_uploads(_request: HttpRequest) -> JsonResponse:
    """Lists the uploads that have a row and a file, and that the worker has measured."""
    measured = Upload.objects.filter(size__gt=0).values_list("file", flat=True)
    return JsonResponse({"names": sorted(set(measured) & set(os.listdir(settings.MEDIA_ROOT)))})


def show_journal(_request: HttpRequest) -> JsonResponse:
    return JsonResponse({"lines": Path(JOURNAL).read_text().splitlines()})


urlpatterns = [path("", visit), path("uploads", list_uploads), path("journal", show_journal)]

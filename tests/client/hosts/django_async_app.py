"""A Django project with a mistake: under WSGI, its view keeps a mirror beyond its event loop."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

from kvstore.client import AsyncClient, Closed
from tests.client.peers import WAIT_S

cache = {}


async def flag(request):
    if not cache:
        etcd = AsyncClient(timeout_s=WAIT_S, dial_timeout_s=WAIT_S)
        cache["flags"] = await etcd.mirror("flags/")
    try:
        return HttpResponse(cache["flags"]["flags/checkout"])
    except Closed as error:
        return HttpResponse(f"Closed: {error}", status=500)


urlpatterns = [path("flag", flag)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"])
application = get_wsgi_application()

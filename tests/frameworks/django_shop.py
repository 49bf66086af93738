"""The same service with Django REST framework, in gunicorn with eight threads. Its document is that of drf-spectacular."""

import json
import pathlib
import socket
import sys
import time

import django
from django.conf import settings

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="only for this test",
    INSTALLED_APPS=["rest_framework", "drf_spectacular"],
    SPECTACULAR_SETTINGS={"COMPONENT_SPLIT_REQUEST": True},
    REST_FRAMEWORK={
        "DEFAULT_SCHEMA_CLASS": "drf_spectacular.openapi.AutoSchema",
        "DEFAULT_AUTHENTICATION_CLASSES": [],
        "DEFAULT_RENDERER_CLASSES": ["rest_framework.renderers.JSONRenderer"],
        "UNAUTHENTICATED_USER": None,
    },
)
django.setup()

from django.core.wsgi import get_wsgi_application
from django.urls import path
from drf_spectacular.generators import SchemaGenerator
from drf_spectacular.utils import OpenApiParameter, extend_schema
from gunicorn.app.base import BaseApplication
from rest_framework import serializers
from rest_framework.decorators import api_view, parser_classes
from rest_framework.parsers import FormParser, JSONParser
from rest_framework.response import Response


class ShopSerializer(serializers.Serializer):
    name = serializers.CharField(max_length=20)
    opens = serializers.TimeField()
    founded = serializers.DateTimeField()
    pause = serializers.DurationField()
    mail = serializers.EmailField()
    site = serializers.URLField(required=False, allow_blank=True)
    rent = serializers.DecimalField(8, 2, required=False)
    key = serializers.UUIDField(required=False)


class VisitSerializer(serializers.Serializer):
    guest = serializers.CharField()
    at = serializers.DateTimeField()
    seats = serializers.IntegerField(required=False, max_value=9)
    outside = serializers.BooleanField(required=False)
    wishes = serializers.ListField(child=serializers.CharField(), required=False)


class FilterSerializer(serializers.Serializer):
    since = serializers.DateTimeField(required=False)
    is_open = serializers.BooleanField(required=False)


def echo(serializer):
    serializer.is_valid(raise_exception=True)
    return Response(serializer.data)


@extend_schema(methods=["POST"], operation_id="shops_create", request=ShopSerializer, responses=ShopSerializer)
@extend_schema(
    methods=["GET"],
    operation_id="shops_list",
    parameters=[FilterSerializer, OpenApiParameter("theme", int, OpenApiParameter.COOKIE)],
    responses=ShopSerializer(many=True),
)
@api_view(["GET", "POST"])
@parser_classes([JSONParser])
def shops(request):
    if request.method == "POST":
        return echo(ShopSerializer(data=request.data))
    FilterSerializer(data=request.query_params).is_valid(raise_exception=True)
    return Response([])


@extend_schema(operation_id="visits_create", request=VisitSerializer, responses=VisitSerializer)
@api_view(["POST"])
@parser_classes([FormParser])
def visits(request):
    return echo(VisitSerializer(data=request.data))


@extend_schema(operation_id="files_read", responses=str)
@api_view(["GET"])
def files(request, name):
    time.sleep(0.1 if name == "slow" else 0)
    return Response(name)


urlpatterns = [path("shops/", shops), path("visits/", visits), path("files/<path:name>", files)]


class Server(BaseApplication):
    def load_config(self):
        chosen = {"bind": f"fd://{listener.detach()}", "threads": 8, "keepalive": 1, "loglevel": "error", "control_socket_disable": True}
        for name, value in chosen.items():
            self.cfg.set(name, value)

    def load(self):
        return get_wsgi_application()


pathlib.Path(sys.argv[1]).write_text(json.dumps(SchemaGenerator().get_schema(public=True)))
listener = socket.create_server(("127.0.0.1", 0))
print(listener.getsockname()[1], flush=True)
Server().run()

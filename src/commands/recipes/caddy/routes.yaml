  - name: routes.caddy
    template: true
    check: [caddy, validate, --adapter, caddyfile, --config]
    text: |
      {
        admin off
        auto_https off
        log {
          level error
        }
      }

      http://:1 {
        bind unix/health.sock
        header +Quorate-Loaded {{ file_digest | default("unknown") }}
        respond 200
      }
      {% macro proxy(name, tries_all=false) %}
        {# The address of a service outlasts its instances, so a rollout causes no reload, which would close all WebSockets. #}
        {% set address = services[name].address | default(none) %}
        {% set endpoints = [address] if address else services[name].endpoints | selectattr("port") | list %}
        {% set skips_failed = endpoints | length > 1 and not tries_all %}
        {% if skips_failed %}
      vars skipping service:{{ name }}
        {% endif %}
        {% if endpoints %}
      reverse_proxy {
          {% for endpoint in endpoints %}
        to {{ endpoint.host | with_port(endpoint.port) }}
          {% endfor %}
        # If an instance fails, try the next one at once. A reload would end the pauses of lb_try_duration with an error.
        lb_policy round_robin
        lb_retries {{ 10 if address else 5 }}
          {% if skips_failed %}
        fail_duration 20s
          {% endif %}
        transport http {
          # Long enough to send a lost packet again.
          dial_timeout {{ "1300ms" if skips_failed or address else "2s" }}
          {% if address %}
          # The kernel chooses an instance for each connection, and a kept one would stay with an instance that stops.
          keepalive off
          {% endif %}
        }
        # Only the first Caddy reaches this one, so its headers are passed on.
        header_up X-Forwarded-For {header.X-Forwarded-For}
        header_up X-Forwarded-Host {header.X-Forwarded-Host}
        header_up X-Forwarded-Proto {header.X-Forwarded-Proto}
      }
        {% else %}
      respond "No instance of this service is healthy." 503
        {% endif %}
      {% endmacro %}
      {% set issuer = services[instance.id | split("/") | first].labels.paired_with | default(none) %}
      {% if issuer and issuer in services and services[issuer].labels.paired_with is defined %}

      http://:2 {
        bind unix/issuer.sock
        {% if services[issuer].address or services[issuer].endpoints %}
        {{ proxy(issuer) | trim | indent(2) }}
        {% else %}
        abort
        {% endif %}
        # The first Caddy then tries again.
        handle_errors {
          abort
        }
      }
      {% endif %}
@FIND_NAMES@

      http:// {
        bind unix/routes.sock
        route {
      {% if issuer and names %}
          @plain {
            header X-Forwarded-Proto http
            host {{ names | join(" ") }}
          }
          redir @plain https://{host}{uri} 308
      {% endif %}
          # A failed attempt to connect closes the request's body, unless that is in memory. Reading it here puts it
          # there in every version of Caddy. The limit of 1 MB is what a client can also occupy with headers.
          @short header_regexp Content-Length ^[1-9][0-9]{0,5}$
          vars @short body {http.request.body}
      {% set labelled = services | items | selectattr("1.labels.host", "defined") | list %}
      {% set paths = namespace(routes=[]) %}
      {% for name, service in services | items if service.labels.host is defined %}
        {% for word in service.labels.host | words if "/" in word and word[-1] != "/" and word | split("/") | first is hostname %}
          {% set paths.routes = paths.routes + [[word | length, word | lower, word | lower | split("/") | first, name]] %}
        {% endfor %}
      {% endfor %}
      {# The longest path comes first. #}
      {% for _, route, host, name in paths.routes | sort | reverse %}
        {% set path = route[host | length:] %}
          @path:{{ loop.index }} {
            host {{ host }}
            path {{ path }} {{ path }}/*
          }
          route @path:{{ loop.index }} {
            {{ proxy(name) | trim | indent(6) }}
          }
      {% endfor %}
      {% for name, service in labelled %}
        {% set hosts = service.labels.host | words | select("hostname") | map("lower") | unique | list %}
        {% if hosts %}
          @service:{{ name }} host {{ hosts | join(" ") }}
          route @service:{{ name }} {
            {{ proxy(name) | trim | indent(6) }}
          }
        {% endif %}
      {% endfor %}
      {% for name, service in labelled if "*" in service.labels.host | words | map("verbatim") %}
          {{ proxy(name) | trim | indent(4) }}
      {% endfor %}
          respond "No service has this host name." 503
        }
        # When only skipped instances are left, try those too, unless that could carry a request out twice.
        handle_errors {
          route {
            @sent expression `{method} != "GET" && {http.error.status_code} != 503 && !{http.error.message}.startsWith("dial ")`
            error @sent 502
      {% for name, service in labelled if service.endpoints | length > 1 and not service.address | default(none) %}
            @again:{{ name }} vars skipping service:{{ name }}
            route @again:{{ name }} {
              {{ proxy(name, true) | trim | indent(8) }}
            }
      {% endfor %}
            @refused expression `{http.error.message}.endsWith("connection refused")`
            respond @refused "No instance of this service is healthy." 503
            error 502
          }
        }
      }

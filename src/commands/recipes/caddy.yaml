# HTTPS in front of every service with the label `host`, such as labels: {host: shop.example}; see docs/https.md.
# Each node needs Caddy 2.6 or later: apt install caddy && systemctl disable --now caddy
name: "@NAME@"
@ADDRESS@
priority: high
# The certificates and the account's key. A copy of any age will do, because Caddy orders what it lacks.
state:
  dir: certificates
  copies: 1
  every: 15s
  max_loss: all
  @BACKUP@
before_start:
  # Two Caddys of one account would share port 80 without an error, and each would get half of the requests.
  - command:
      - sh
      - -c
      - |
        if [ -d /run/systemd/system ] && { systemctl -q is-active caddy || systemctl -q is-enabled caddy; } 2>/dev/null; then
          echo "caddy.service of this host also uses port 80; run there: systemctl disable --now caddy"
          exit 1
        fi
spec:
  # A reload closes Caddy's idle connections and begins its orders again. So the Caddy that talks to clients knows only
  # the names, and passes each request to a second one, which follows the instances.
  command:
    - sh
    - -c
    - |
      caddy run --watch --adapter caddyfile --config routes.caddy &
      exec caddy run --watch --adapter caddyfile --config https.caddy
  user: caddy
  environment: {XDG_CONFIG_HOME: ., XDG_DATA_HOME: .}
  ports: {http: 80, https: 443, health: auto}
health:
  http: {port: health}
  timeout: 2s
  min_uptime: 1s
  certificate_port: https
# A node that is cut off gives up at once, so that the address moves soon.
stop: {grace: 5s, isolated_grace: 0s}
configs:
@ROOT_CONFIG@
  - name: https.caddy
    template: true
    check: [caddy, validate, --adapter, caddyfile, --config]
    text: |
      {
        # Every account of the host could use the admin endpoint. Caddy watches this file instead.
        admin off
        storage file_system "{$QUORATE_STATE_DIR}"
        servers {
          protocols h1 h2
        }
      }

      (pass) {
        reverse_proxy unix/routes.sock {
          lb_try_duration 2s
          # A new connection for each request, so that a reload of the routes closes none.
          transport http {
            keepalive off
          }
        }
      }

      http://:{{ instance.ports.health }} {
        bind 127.0.0.1
        # This tells the node which file Caddy has loaded.
        header +Quorate-Loaded {{ file_digest | default("unknown") }}
        reverse_proxy unix/health.sock {
          transport http {
            keepalive off
          }
        }
      }

      # Caddy redirects the names below to HTTPS. All other requests stay HTTP.
      http:// {
        import pass
      }
      {% set found = namespace(names=[]) %}
      {% for name, service in services | items if service.labels.host is defined %}
        {% for host in service.labels.host | words | map("split", "/") | map("first") if host is hostname and ".." not in host and host[-1] != "." and host | trim("0123456789.") %}
          {% set found.names = found.names + [host | lower] %}
        {% endfor %}
      {% endfor %}
      {% if found.names %}

      {{ found.names | unique | sort | join(", ") }} {
        tls {
          issuer acme {
@ISSUER@
          }
        }
        import pass
      }
      {% endif %}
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
        {% set endpoints = services[name].endpoints | selectattr("port") | list %}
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
        lb_retries 5
          {% if skips_failed %}
        fail_duration 20s
          {% endif %}
        transport http {
          # Long enough to send a lost packet again.
          dial_timeout {{ "1300ms" if skips_failed else "2s" }}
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

      http:// {
        bind unix/routes.sock
        route {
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
      {% for name, service in labelled if service.endpoints | length > 1 %}
            @again:{{ name }} vars skipping service:{{ name }}
            route @again:{{ name }} {
              {{ proxy(name, true) | trim | indent(8) }}
            }
      {% endfor %}
            error 502
          }
        }
      }

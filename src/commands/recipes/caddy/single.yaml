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
@PORT_CHECK@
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
@OWN_CONFIGS@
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
@FIND_NAMES@
      {% if names %}

      {{ names | join(", ") }} {
        tls {
@LOAD_OWN@
          issuer acme {
            dir @DIRECTORY@
@ISSUER@
          }
        }
        import pass
      }
      {% endif %}
@ROUTES@

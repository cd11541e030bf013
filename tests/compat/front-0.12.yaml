# HTTPS in front of every service with the label `host`, such as labels: {host: shop.example}; see docs/https.md.
# Each node needs Caddy 2.6 or later: apt install caddy curl openssl && systemctl disable --now caddy
name: "front"
replicas: every_node
exclusive: false
on_isolation: keep
priority: high
labels: {paired_with: "front-issuer"}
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
  - [sh, -c, "command -v curl && command -v openssl || { echo 'run on this host: apt install curl openssl'; exit 1; }"]
spec:
  # A reload closes Caddy's idle connections. So the Caddy that talks to clients has a file that never changes, and
  # passes each request to a second one, which knows the routes.
  command:
    - sh
    - -c
    - |
      umask 077
      mkdir -p served fetched
      export PASSWORD="$(openssl rand -hex 16)"
      export LOGIN="$(printf 'front:%s' "$PASSWORD" | base64)"
      while :; do sh fetch.sh || sleep 5; done &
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
stop: {grace: 5s}
configs:
  - {name: pair.crt, template: true, text: "{{ pair.certificate | verbatim }}"}
  - {name: pair.key, template: true, text: "{{ pair.key | verbatim }}"}
  - name: fetch.sh
    template: true
    text: |
      # Copies the certificates from the issuer. This host serves its copies also while the issuer is away.
      {% set found = namespace(names=[]) %}
      {% for name, service in services | items if service.labels.host is defined %}
        {% for host in service.labels.host | words | map("split", "/") | map("first") if host is hostname and ".." not in host and host[-1] != "." and host | trim("0123456789.") %}
          {% set found.names = found.names + [host | lower] %}
        {% endfor %}
      {% endfor %}
      {% set names = found.names | unique | sort %}
      names="{{ names | join(" ") }}"
      {% set partner = services["front-issuer"] | default({"labels": {} }) %}
      {% for issuer in (partner.endpoints if partner.labels.paired_with is defined else []) %}
      for file in served/*.pem; do
        name=${file#served/}
        case " $names " in *" ${name%.pem} "*) ;; *) rm -f "$file" ;; esac
      done
      # A renewal is not urgent, so most rounds ask only for what is missing.
      if [ -n "$(find compared -newermt '-30 seconds' 2>/dev/null)" ]; then
        names=$(for name in $names; do [ -e "served/$name.pem" ] || echo "$name"; done)
        [ -n "$names" ] || exec sleep 1
      else
        touch compared
      fi
      rm -f fetched/*
      curl --silent --fail --noproxy '*' --connect-timeout 2 --max-time 10 --cacert pair.crt --cert pair.crt --key pair.key \
        --connect-to '::{{ issuer.host | with_port(issuer.ports.copies) }}' --output-dir fetched --remote-name-all --fail-early \
        https://pair.invalid/failures $(for name in $names; do echo "https://pair.invalid/$name.crt https://pair.invalid/$name.key"; done) ||
        { echo "cannot copy certificates from {{ issuer.id }}: curl ended with $?"; exit 1; }
      # The node finds in this output why an order has failed. With one kind of challenge, Caddy logs that a step earlier.
      touch failures fetched/failures
      grep -vxFf failures fetched/failures | sed '/no solvers available/d; /validating authorization/s/"logger":"[^"]*"/"logger":"tls.obtain"/'
      mv fetched/failures .
      for name in $names; do
        new=fetched/$name
        [ -s "$new.crt" ] && cat "$new.crt" "$new.key" >"$new.pem" && ! cmp -s "$new.pem" "served/$name.pem" || continue
        # An issuer that has started on an old copy must not replace a valid certificate with an expired one.
        openssl x509 -in "$new.crt" -noout -checkend 0 >/dev/null || continue
        # During a renewal, the two files may not belong together.
        public=$(openssl x509 -in "$new.crt" -noout -pubkey) && [ "$public" = "$(openssl pkey -in "$new.key" -pubout)" ] &&
          sync "$new.pem" && mv "$new.pem" served/
      done
      {% endfor %}
      # An order takes a few seconds, so the pauses are short after a change of this file.
      [ -n "$(find fetch.sh -newermt '-20 seconds')" ] && exec sleep 1
      sleep 5
  - name: https.caddy
    template: true
    check: [caddy, validate, --adapter, caddyfile, --config]
    text: |
      {
        # Every account of the host could use the admin endpoint. Caddy watches this file instead.
        admin off
        auto_https disable_redirects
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
        # Caddy asks itself for the certificate at each handshake, so a renewal needs no reload.
        @itself header Authorization "Basic {$LOGIN}"
        handle @itself {
          root * served
          header Content-Type text/plain
          templates {
            between [[ ]]
          }
          respond `[[ .Req.URL.Query.Get "server_name" | lower | printf "%s.pem" | include ]]`
        }
        handle {
          # This tells the node which file Caddy has loaded.
          header +Quorate-Loaded {{ file_digest }}
          reverse_proxy unix/health.sock {
            transport http {
              keepalive off
            }
          }
        }
        # This keeps each unknown name from being logged twice.
        handle_errors {
          respond 503
        }
      }

      http:// {
        # A challenge can arrive before this host has heard where the issuer is.
        reverse_proxy /.well-known/acme-challenge/* unix/issuer.sock {
          lb_try_duration 8s
          transport http {
            keepalive off
          }
        }
        import pass
      }

      https:// {
        tls {
          get_certificate http http://front:{$PASSWORD}@127.0.0.1:{{ instance.ports.health }}/
        }
        import pass
      }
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
      {% set found = namespace(names=[]) %}
      {% for name, service in services | items if service.labels.host is defined %}
        {% for host in service.labels.host | words | map("split", "/") | map("first") if host is hostname and ".." not in host and host[-1] != "." and host | trim("0123456789.") %}
          {% set found.names = found.names + [host | lower] %}
        {% endfor %}
      {% endfor %}
      {% set names = found.names | unique | sort %}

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
---
# Orders and renews the certificates for all hosts. Clients never talk to it.
name: "front-issuer"
priority: high
labels: {paired_with: "front"}
after: ["front"]
# The certificates and the account's key. A copy of any age will do, because Caddy orders what it lacks.
state:
  dir: certificates
  copies: 1
  every: 15s
  max_loss: all
  # For backups, add backup: REPOSITORY
spec:
  command: [sh, -c, ": >failures; exec caddy run --watch --adapter caddyfile --config issuer.caddy"]
  user: caddy
  environment: {XDG_CONFIG_HOME: ., XDG_DATA_HOME: .}
  ports: {http: auto, copies: auto, health: auto}
health:
  http: {port: health}
  timeout: 2s
  min_uptime: 1s
stop: {grace: 5s, isolated_grace: 0s}
configs:
  - {name: pair.crt, template: true, text: "{{ pair.certificate | verbatim }}"}
  - {name: pair.key, template: true, text: "{{ pair.key | verbatim }}"}
  - name: issuer.caddy
    template: true
    check: [caddy, validate, --adapter, caddyfile, --config]
    text: |
      {% set directory = "https://acme-v02.api.letsencrypt.org/directory" %}
      {% set listen = "[" ~ instance.listen ~ "]" if ":" in instance.listen else instance.listen %}
      # A new secret of the cluster changes this line, and so causes a reload: {{ pair.certificate }}
      {
        admin off
        storage file_system "{$QUORATE_STATE_DIR}"
        auto_https disable_redirects
        http_port {{ instance.ports.http }}
        https_port {{ instance.ports.copies }}
        servers {
          protocols h1
          strict_sni_host on
        }
        log {
          level error
        }
        log failures {
          level error
          format json
          output file failures {
            roll_size 1MiB
            roll_keep 1
          }
        }
      }

      http://:{{ instance.ports.health }} {
        bind 127.0.0.1
        header Quorate-Loaded {{ file_digest }}
        respond 200
      }

      # Caddy answers the authority's challenges here.
      http:// {
        bind {{ listen }}
        respond 404
      }

      # Only the instances of front have the key that this asks for.
      pair.invalid {
        bind {{ listen }}
        tls pair.crt pair.key {
          client_auth {
            mode require_and_verify
            trusted_ca_cert_file pair.crt
          }
        }
        route {
          file_server /failures
          root * "{$QUORATE_STATE_DIR}/certificates"
          @stored file /{{ (directory | split("/") | list)[2] | lower | replace(":", "-") | replace("[", "") | replace("]", "") }}*/*/{file}
          route @stored {
            rewrite * {file_match.relative}
            file_server
          }
          respond 200
        }
      }
      {% set found = namespace(names=[]) %}
      {% for name, service in services | items if service.labels.host is defined %}
        {% for host in service.labels.host | words | map("split", "/") | map("first") if host is hostname and ".." not in host and host[-1] != "." and host | trim("0123456789.") %}
          {% set found.names = found.names + [host | lower] %}
        {% endfor %}
      {% endfor %}
      {% set names = found.names | unique | sort %}
      {# No challenge reaches an issuer that is not listed yet, and Caddy pauses for a minute after a failed order. #}
      {% if names and services["front-issuer"].endpoints | selectattr("port", "eq", instance.port) | list %}

      {{ names | join(", ") }} {
        bind {{ listen }}
        tls {
          issuer acme {
            dir {{ directory }}
            disable_tlsalpn_challenge
          }
        }
        abort
      }
      {% endif %}

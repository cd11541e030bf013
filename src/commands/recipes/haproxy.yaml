# HAProxy in front of every service with the label `host`, such as labels: {host: shop.example}.
# Separate several names with commas. The service with host: "*" gets all other requests.
# Each node needs HAProxy 2.6 or later: apt install haproxy
name: "@NAME@"
replicas: every_node
@ADDRESS@
priority: high
spec:
  command: [haproxy, -W, -db, -f, haproxy.cfg]
  ports: {http: @PORT@, health: auto}
health:
  http: {port: health, path: /healthz}
  timeout: 2s
  min_uptime: 1s
# SIGUSR1 lets requests in progress finish. A node that is cut off gives up at once, so that the address moves soon.
stop: {signal: SIGUSR1, grace: 10s, isolated_grace: 0s}
configs:
  - name: haproxy.cfg
    template: true
    check: [haproxy, -c, -f]
    on_change: signal
    signal: SIGUSR2
    text: |
      global
        # After a reload, the old process serves its open connections for at most this long.
        hard-stop-after 5m
        maxconn 4000
        no strict-limits
        # HAProxy's own HTTP client is unused here, and loading its CA certificates takes most of a reload.
        # Remove this line if you add Lua, OCSP updates or ACME, which use that client.
        httpclient.ssl.verify none
        .if streq("$USER",root)
          user haproxy
          group haproxy
        .endif

      defaults
        mode http
        balance roundrobin
        option forwardfor
        # Without this, a reload closes idle connections just as clients reuse them.
        option idle-close-on-response
        # If an instance refuses the connection, try another one.
        retries 3
        option redispatch 1
        timeout connect 2s
        timeout http-request 10s
        timeout client 1m
        timeout server 1m
        default-server check init-addr libc,none

      frontend health
        bind 127.0.0.1:{{ instance.ports.health }}
        monitor-uri /healthz

      frontend http
        bind @BIND@
        http-request set-var(txn.host) req.hdr(host),field(1,:)
      {% set paths = namespace(routes=[]) %}
      {% for name, service in services | items if service.labels.host is defined %}
        {% for word in service.labels.host | words if "/" in word and word[-1] != "/" and word | split("/") | first is hostname %}
          {% set paths.routes = paths.routes + [[word | length, word | lower, word | lower | split("/") | first, name]] %}
        {% endfor %}
      {% endfor %}
      {# The longest path comes first. #}
      {% for _, route, host, name in paths.routes | sort | reverse %}
        {% set path = route[host | length:] %}
        use_backend service:{{ name }} if { var(txn.host) -m str -i {{ host }} } { path,concat(/) -m beg -i {{ path }}/ }
      {% endfor %}
      {% set routes = namespace(has_default=false) %}
      {% for name, service in services | items if service.labels.host is defined %}
        {% for host in service.labels.host | words %}
          {% if host is hostname %}
        use_backend service:{{ name }} if { var(txn.host) -m str -i {{ host }} }
          {% elif host | verbatim == "*" and not routes.has_default %}
            {% set routes.has_default = true %}
        default_backend service:{{ name }}
          {% endif %}
        {% endfor %}
      {% endfor %}
      {# A wildcard such as *.shop.example stands for one label, and comes after all exact names. #}
      {% set wildcards = namespace(routes=[]) %}
      {% for name, service in services | items if service.labels.host is defined %}
        {% for word in service.labels.host | words if (word | verbatim)[:2] == "*." and word[-1] != "/" %}
          {% set route = word[word | split(".") | first | length + 1:] | lower %}
          {% set wildcards.routes = wildcards.routes + [[route | length, route, route | split("/") | first, name]] %}
        {% endfor %}
      {% endfor %}
      {% for _, route, domain, name in wildcards.routes | sort | reverse if domain is hostname and "." in domain %}
        use_backend service:{{ name }} if { var(txn.host),field(2,.,0) -m str -i {{ domain }} } { path,concat(/) -m beg -i {{ route[domain | length:] }}/ }
      {% endfor %}
      {% for name, service in services | items if service.labels.host is defined %}

      backend service:{{ name }}
        {% for endpoint in service.endpoints if endpoint.port %}
        server {{ endpoint.node }}:{{ loop.index }} {{ endpoint.host | with_port(endpoint.port) }}
        {% endfor %}
      {% endfor %}

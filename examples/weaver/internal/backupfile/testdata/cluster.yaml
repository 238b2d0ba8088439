# An Overweave cluster. To restore it, run "weaver apply -f FILE" on each host.
version: 1
range: 10.32.0.0/12
range6: "fd00:1::/48"
domain: weave.local
networks:
  - {name: blog, subnet: 10.41.0.0/24}
  - {name: shop, subnet: 10.40.0.0/24, subnet6: "fd00:1:0:7::/64"}
hosts:
  - nickname: a
    peer: "02:00:00:00:00:01"
    restrictOutbound: true
    exposed:
      - {address: 10.40.0.2/24, network: shop}
    routes:
      - {prefix: 0.0.0.0/0, network: shop, closed: [192.168.7.0/24]}
    names:
      - {name: printer.weave.local, address: 192.0.2.7}
    workloads:
      - id: db
        tap: true
        network: shop
        addresses: [10.40.0.1/24, "fd00:1:0:7::1/64"]
        mac: "02:77:0a:28:00:01"
        gateway: 10.40.0.3
        allowFrom: "web:5432"
        allowTo: "none"
      - id: job
        addresses: [10.32.0.9/12]
        labels:
          team: "Büro"
        allowFrom: "any"
        allowTo: "any"

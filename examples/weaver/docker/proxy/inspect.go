package proxy

import (
	"encoding/json"
	"net/http"
	"net/netip"
)

// inspect adds the address on the overlay to the description of a container.
func (p *Proxy) inspect(w http.ResponseWriter, r *http.Request) {
	answer := &heldAnswer{ResponseWriter: w, header: http.Header{}}
	p.pass.ServeHTTP(answer, r)
	var all map[string]any
	if answer.status == http.StatusOK && decode(answer.body, &all) == nil {
		settings, _ := all["NetworkSettings"].(map[string]any)
		full, _ := all["Id"].(string)
		if addr, mac, ok := p.Find(full); ok && settings != nil {
			setAddress(settings, addr, mac)
			if body, err := json.Marshal(all); err == nil {
				answer.body = body
				answer.header.Del("Content-Length")
			}
		}
	}
	answer.send()
}

// setAddress writes the overlay address into a container's NetworkSettings. API version 1.52 removed
// the top-level fields, so its clients read the entry of the default network instead.
func setAddress(settings map[string]any, addr netip.Prefix, mac string) {
	set := func(m map[string]any) {
		address, length := "IPAddress", "IPPrefixLen"
		if addr.Addr().Is6() {
			address, length = "GlobalIPv6Address", "GlobalIPv6PrefixLen"
		}
		m[address], m[length], m["MacAddress"] = addr.Addr().String(), addr.Bits(), mac
	}
	if _, legacy := settings["IPAddress"]; !legacy {
		networks, _ := settings["Networks"].(map[string]any)
		for _, name := range []string{"bridge", "none"} {
			if endpoint, ok := networks[name].(map[string]any); ok {
				set(endpoint)
			}
		}
	}
	set(settings)
}

// Finder returns the address and the MAC address of a container on the overlay.
type Finder func(id string) (addr netip.Prefix, mac string, ok bool)

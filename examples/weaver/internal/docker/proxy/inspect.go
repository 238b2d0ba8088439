package proxy

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/netip"
)

// maxHeld limits a response that the proxy holds back. The description of a container repeats most
// of the request that created it.
const maxHeld = 4 * maxBody

// inspect adds the address on the overlay to the description of a container.
func (p *Proxy) inspect(response *http.Response) error {
	if response.StatusCode != http.StatusOK {
		return nil
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxHeld+1))
	if err := errors.Join(err, response.Body.Close()); err != nil {
		return err
	}
	if len(body) > maxHeld {
		return errors.New("response from Docker is too large")
	}
	var all map[string]any
	if decode(body, &all) == nil {
		settings, _ := all["NetworkSettings"].(map[string]any)
		full, _ := all["Id"].(string)
		if addr, mac, ok := p.Find(full); ok && settings != nil {
			setAddress(settings, addr, mac)
			body, err = json.Marshal(all)
			response.Header.Del("Content-Length")
		}
	}
	response.Body = io.NopCloser(bytes.NewReader(body))
	return err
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

package proxy

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"github.com/moby/moby/client"
	"github.com/moby/moby/client/pkg/versions"

	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
)

// acceptsStartBody reports whether r is a start request whose body Docker would apply. Before API
// version 1.24, a HostConfig in the body replaces the HostConfig that the container was created with.
func acceptsStartBody(r *http.Request) bool {
	version, versioned := strings.CutPrefix(r.URL.Path, "/v")
	version, _, _ = strings.Cut(version, "/")
	return versioned && versions.LessThan(version, "1.24") && r.ContentLength != 0 && strings.HasSuffix(r.URL.Path, "/start")
}

// rewriteStart adds the wait program's mount and the DNS settings to the HostConfig of a start
// request. Without the mount, the container's entrypoint would not exist.
func (p *Proxy) rewriteStart(ctx context.Context, id string, body []byte) ([]byte, error) {
	var all map[string]any
	if decode(body, &all) != nil || len(all) == 0 {
		return body, nil // Docker ignores or rejects it
	}
	found, err := p.CurrentAPI().ContainerInspect(ctx, id, client.ContainerInspectOptions{})
	if err != nil || !Made(found.Container) {
		return body, err
	}
	hostConfig := object(all)
	if nested, ok := hostConfig.get("HostConfig").(map[string]any); ok {
		hostConfig = nested
	}
	if err := p.mount(hostConfig); err != nil {
		return nil, err
	}
	mode, _ := hostConfig.get("NetworkMode").(string)
	if _, attached, _ := Wanted(mode, nil, true); !attached && !strings.HasPrefix(mode, "container:") {
		return nil, fmt.Errorf("network mode %q: the container was created for the overlay, and %s would wait forever; "+
			"set the mode when you create the container", mode, wait.Path)
	} else if attached && p.Resolver != nil {
		if err := p.setDNS(hostConfig, found.Container.Config.Domainname != ""); err != nil {
			return nil, err
		}
	}
	return json.Marshal(all)
}

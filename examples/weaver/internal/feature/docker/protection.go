package docker

import "github.com/overweave/overweave/examples/weaver/api"

// Gaps reports TLS files that were specified for the proxy but are not used. Whoever can connect to
// an unauthenticated proxy has root access to the host.
func (c Config) Gaps() []api.ProtectionGap {
	switch t := c.TLS; {
	case !c.Proxy || t.Verify:
	case t.CA != "":
		return []api.ProtectionGap{{Text: "the Docker proxy accepts any client: --tlscacert has no effect without --tlsverify", Mistake: true}}
	case !t.Enabled && t.Cert+t.Key != "":
		return []api.ProtectionGap{{Text: "the Docker proxy is unencrypted: --tlscert and --tlskey have no effect without --tls or --tlsverify", Mistake: true}}
	}
	return nil
}

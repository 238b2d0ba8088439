package overlayip

const (
	// ResolverPort is the standard DNS port.
	ResolverPort = 53
	// ResolverOnBridges is the value of node.Settings.ResolverAddr that limits the DNS server to the
	// overlay and to Docker's default bridge.
	ResolverOnBridges = "bridges"
	// ResolverWildcard is the value for all addresses. If the port is in use, it means ResolverOnBridges.
	ResolverWildcard = "0.0.0.0:53"
)

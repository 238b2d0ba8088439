package dhcp

// A Carrier holds a Server. hostnet.Host embeds a Carrier under an unexported name, so that package
// node can configure the Server without an exported method.
type Carrier struct{ server *Server }

// Carry returns a Carrier for s.
func Carry(s *Server) Carrier { return Carrier{s} }

func (c *Carrier) dhcpServer() *Server { return c.server }

// Of returns the Server of a *hostnet.Host.
func Of(host interface{ dhcpServer() *Server }) *Server { return host.dhcpServer() }

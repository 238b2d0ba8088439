package nameservice

import "github.com/overweave/overweave/dns"

// Check returns the error with which [Service.Open] would reject the settings. It opens no socket.
func Check(c Config, table *dns.Table) error {
	n := &Service{cfg: c}
	n.all.Table = table
	return n.validate()
}

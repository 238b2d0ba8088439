package lists

import "cmp"

const (
	defaultTable = "overweave-policy"
	// defaultLogGroup is the group of Weave Net, for which users have tools.
	defaultLogGroup = 86
)

// Config says where the kernel keeps the rules. The zero value means the defaults.
type Config struct {
	// Table is the name of the two nftables tables, in the families inet and bridge.
	// The default is overweave-policy.
	Table string
	// LogGroup is the NFLOG group that receives the headers of denied packets. The default is 86.
	LogGroup uint16
	// NetNS is a file descriptor for the network namespace. Zero selects the calling thread's
	// namespace.
	NetNS int
}

func (c Config) withDefaults() Config {
	c.Table = cmp.Or(c.Table, defaultTable)
	c.LogGroup = cmp.Or(c.LogGroup, defaultLogGroup)
	return c
}

package lists

import "github.com/overweave/overweave/fastdp/internal/host/bridgenf"

// BridgeNetfilter makes bridged packets pass through the packet filter in the calling thread's
// network namespace. Otherwise the rules have no effect between workloads on the same host, and
// replies on connections with destination NAT are lost. It loads the br_netfilter module if
// necessary. The error wraps [os.ErrNotExist] if the module could not be loaded.
func BridgeNetfilter() error { return bridgenf.EnableAll() }

package portmap

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"runtime"
	"strconv"
	"strings"
)

// defaultGateway returns the gateway of the IPv4 default route.
func defaultGateway() (netip.Addr, error) {
	if runtime.GOOS != "linux" {
		return netip.Addr{}, errors.New("the default gateway is unknown on " + runtime.GOOS + "; set Config.Gateway")
	}
	table, err := os.ReadFile("/proc/net/route")
	if err != nil {
		return netip.Addr{}, err
	}
	return parseRoutes(string(table))
}

// parseRoutes returns the gateway of the default route with the lowest metric in /proc/net/route.
func parseRoutes(table string) (best netip.Addr, err error) {
	const gatewayColumn, metricColumn, maskColumn = 2, 6, 7
	var lowest uint32
	for line := range strings.Lines(table) {
		f := strings.Fields(line)
		if len(f) <= maskColumn || f[maskColumn] != "00000000" {
			continue
		}
		gateway, err := strconv.ParseUint(f[gatewayColumn], 16, 32)
		metric, _ := strconv.ParseInt(f[metricColumn], 10, 64) // older kernels print it signed
		if err == nil && gateway != 0 && (!best.IsValid() || uint32(metric) < lowest) {
			// The kernel prints the four bytes as a number in the host's byte order.
			best, lowest = netip.AddrFrom4([4]byte(binary.NativeEndian.AppendUint32(nil, uint32(gateway)))), uint32(metric)
		}
	}
	if !best.IsValid() {
		return best, errors.New("there is no IPv4 default gateway")
	}
	return best, nil
}

package ipsec

import (
	"fmt"
	"io"
	"strings"
)

var _ native = (*XFRM)(nil)

func (k *XFRM) packets(a Association) (uint64, error) {
	x, err := k.requests.XfrmStateGet(xfrmState(a))
	if err != nil {
		return 0, opError("get association", err)
	}
	return x.Statistics.Packets, nil
}

func (k *XFRM) errorCounts() map[string]uint64 {
	if k.statistics == nil {
		return nil
	}
	const maxSize = 1 << 16
	text, _ := io.ReadAll(io.NewSectionReader(k.statistics, 0, maxSize)) // fails after Close
	counts := map[string]uint64{}
	for line := range strings.Lines(string(text)) {
		var name string
		var n uint64
		if _, err := fmt.Sscan(line, &name, &n); err == nil {
			counts[name] = n
		}
	}
	return counts
}

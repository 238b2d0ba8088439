package device

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// Describe is for the tests that need the lab, which imports this package.
var Describe = describe

func FuzzAppendLinks(f *testing.F) {
	header := []byte{40, 0, 0, 0, unix.RTM_NEWLINK, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0}
	f.Add(slices.Concat(header, nlmsg.Header(unix.SizeofIfInfomsg, 0, 1), nlmsg.Attr(unix.IFLA_IFNAME, []byte("lo"))))
	f.Add(header)
	f.Fuzz(func(t *testing.T, response []byte) {
		list, _, _ := appendLinks(nil, response)
		require.LessOrEqual(t, len(list), len(response)/unix.NLMSG_HDRLEN)
	})
}

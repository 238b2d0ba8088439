package labtest

import (
	"fmt"
	"testing"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

// IptablesFunctions returns shell code that defines the functions "legacy" and "nft_based". They run
// a command of the two variants of iptables, as in "legacy ip6tables-save".
func IptablesFunctions(t testing.TB) string {
	t.Helper()
	const functions = `xtables() {
	for libraries in '%[1]s'/usr/lib/*-linux-gnu; do :; done
	variant=$1; shift
	LD_LIBRARY_PATH=$libraries XTABLES_LIBDIR=$libraries/xtables '%[1]s'/usr/sbin/xtables-$variant-multi "$@"
}
legacy() { xtables legacy "$@"; }
nft_based() { xtables nft "$@"; }
`
	return fmt.Sprintf(functions, RequirePath(t, toolbox.Docker20(), "root"))
}

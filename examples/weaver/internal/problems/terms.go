package problems

import "github.com/overweave/overweave/internal/compose/nodeext"

// Terms makes the node's errors and remedies name the daemon's flags and commands.
var Terms = nodeext.Terms{
	nodeext.TermDir:           "--db-prefix",
	nodeext.TermRange:         "--ipalloc-range",
	nodeext.TermEnableIPv6:    "launch the daemon with --ipv6",
	nodeext.TermID:            "--id",
	nodeext.TermListen:        "--host, --port",
	nodeext.TermSetName:       "launch it with --name",
	nodeext.TermOverlays:      "--overlays",
	nodeext.TermUplinkRate:    "--uplink-rate",
	nodeext.TermResolverAddr:  "--dns-listen-address, or use --no-dns",
	nodeext.TermExpose:        `run "weaver expose", launch it with --expose, or set "defaultRoute" to false`,
	nodeext.TermDefaultSubnet: `--ipalloc-default-subnet, or set "defaultRoute" to false`,
	nodeext.TermCreateNetwork: "`weaver network create`",
	nodeext.TermLeave:         "`weaver leave`",
	nodeext.TermMovable:       "--movable",
	nodeext.TermIncoming:      "--incoming",
	nodeext.TermForce:         "--force",
	nodeext.TermBackupHost:    "--as",
	nodeext.TermAlone:         "--alone",
	nodeext.TermRenumber:      "--renumber-ipv6",
	nodeext.TermPark:          "`weaver detach --keep`",
	nodeext.TermCallReset:     "run 'weaver reset'",
	nodeext.TermReset:         "`weaver reset`",
	nodeext.TermName:          "--name",
	nodeext.TermForget:        "`weaver forget`",
	nodeext.TermTakeOver:      "`weaver rmpeer`",
	nodeext.TermTakeOverPeer:  "weaver rmpeer",
	nodeext.TermTakeOverAll:   "`weaver rmpeer --unreachable`",
	nodeext.TermRemoveNetwork: "`weaver network remove`",
	nodeext.TermSpoofGuard:    "--spoof-guard",
	nodeext.TermAddRoute:      "`weaver route add`",
	nodeext.TermUnrestrict:    "`weaver route unrestrict`",
	nodeext.TermShortcut:      "--shortcut",
}

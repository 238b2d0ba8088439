// Package nft writes nftables rules, and notices when another program changes them.
//
// An [Owner] keeps one table in the kernel: it writes the table, restores it after foreign changes, reports
// that, and removes the table when it is no longer wanted. Describe the contents in a [Batch], with rules
// that are built from [Field] values:
//
//	owner := nft.Keep(loop, nft.Spec{Family: nftables.TableFamilyINet, Name: "example", Lock: &mu, Describe: func(b *nft.Batch) {
//		b.Set(nftables.Set{Name: "banned", KeyType: nftables.TypeIPAddr})
//		b.BaseChain("input", nftables.ChainTypeFilter, nftables.ChainHookInput, 0)
//		b.Rule("input", nft.IPv4.Only(), nft.In("banned", nft.IPv4.Source), nft.Drop())
//	}})
//	err := owner.Apply() // with mu held
//
// A [Table] makes single requests, for example to read or remove the table of a previous run. [Do] gives
// access to tables that other programs own.
//
// # Saved rulesets
//
// Administrators save their firewall with "nft list ruleset", and nft loads such a file completely
// or not at all. One rule that nft cannot read back leaves the host without a firewall after the
// next boot, so test every ruleset with package nfttest, which includes nft 0.9.8, the oldest
// supported version. These are the known traps:
//
//   - A field in the key of a set must have the set's type in nft's grammar. An offset for which nft
//     has no name is an integer, and nft before 1.0.3 cannot concatenate integers. See
//     [Uint64Set].
//   - nft 0.9.8 misprints wide IPv6 ranges in a concatenation. See [Ranges].
//   - nft 1.0.6 cannot load an interval set with "meta l4proto" in its key on recent kernels.
//   - nft names a header field only if the same rule has tested the protocol.
//   - nft omits a protocol test that it considers implied, and may infer a different test when it
//     loads the rule. If the exact test matters, give it a rule of its own that jumps to a chain.
package nft

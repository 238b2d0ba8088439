package firewall

import (
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nft"
)

// forwardChain is the present state of the FORWARD chain of one IP version.
type forwardChain struct {
	bridge string
	chain  *nftables.Chain  // FORWARD of iptables-nft, or nil
	rules  []*nftables.Rule // of that chain
}

// forwardAttempts is the number of attempts if another program changes the same rules concurrently.
const forwardAttempts = 5

// openForward makes wanted our only rules in the FORWARD chain of one IP version, if the host has that chain.
// Rules that are still needed stay in effect, and the rules of other programs are neither changed nor moved.
func openForward(bridge string, v6 bool, wanted []rule) (done Result, err error) {
	family := nftables.TableFamilyIPv4
	if v6 {
		family = nftables.TableFamilyIPv6
	}

	for range forwardAttempts {
		err = nft.Do(0, func(conn *nftables.Conn) error {
			there, err := readRules(conn, bridge, family)
			if err == nil {
				done = there.change(conn, wanted)
			}
			return err
		})
		if !errors.Is(err, os.ErrNotExist) { // otherwise a rule was deleted after it was read
			break
		}
	}
	if errors.Is(err, nft.ErrMissing) { // such a kernel can only have the chain of iptables-legacy
		return Result{}, nil
	}
	if err != nil {
		return Result{}, err
	}
	return done, nil
}

// readRules reads the chain, if the host has it.
func readRules(conn *nftables.Conn, bridge string, family nftables.TableFamily) (*forwardChain, error) {
	r := &forwardChain{bridge: bridge}
	chains, err := conn.ListChainsOfTableFamily(family)
	i := slices.IndexFunc(chains, func(c *nftables.Chain) bool {
		return ofIptables(c) && c.Hooknum != nil && *c.Hooknum == *nftables.ChainHookForward
	})
	if i < 0 {
		return r, err
	}
	r.chain = chains[i]
	r.rules, err = conn.GetRules(r.chain.Table, r.chain)
	return r, err
}

// beginsDefault is [action.beginsDefault] for iptables-nft. If our rules hide Weave Net's policy controller, it counts as
// the default too, because it drops the traffic of all pods that it does not know.
func (r *forwardChain) beginsDefault(conn *nftables.Conn, a action) bool {
	return strings.HasPrefix(a.chain, policyChain) || a.beginsDefault(func(chain string) (list []action) {
		rules, _ := conn.GetRules(r.chain.Table, &nftables.Chain{Name: chain}) // an unreadable chain counts as an explicit denial
		for _, rule := range rules {
			list = append(list, actionOf(rule))
		}
		return list
	})
}

// policyControllerEnd returns the position below the rules of Weave Net's policy controller, or 0. They isolate the pods
// until other rules enforce the policies, so our rules must not hide them. Rules below ours are hidden already, and
// know none of the pods that have started since.
func (r *forwardChain) policyControllerEnd() (end int) {
	for i, rule := range r.rules {
		switch {
		case marked(rule, r.bridge):
			return end
		case strings.HasPrefix(actionOf(rule).chain, policyChain), end > 0 && denies(rule, r.bridge):
			end = i + 1
		}
	}
	return end
}

// change adds the changes of the FORWARD chain to the transaction. The first wanted rule is for traffic
// within the bridge.
func (r *forwardChain) change(conn *nftables.Conn, wanted []rule) (done Result) {
	if r.chain == nil {
		return done
	}

	compiled, ids := make([][]expr.Any, len(wanted)), make([]string, len(wanted))
	iptables := usesIptables(r.chain, r.rules)
	for i, rule := range wanted {
		if compiled[i] = rule.compile(false); !iptables {
			compiled[i] = withoutXtables(compiled[i])
		}
		ids[i] = identity(compiled[i])
	}

	controller := r.policyControllerEnd()
	rules := make([]forwardRule, len(r.rules))
	for i, rule := range r.rules {
		rules[i] = forwardRule{action: actionOf(rule), ours: marked(rule, r.bridge)}
		if rules[i].ours {
			rules[i].wanted = slices.Index(ids, identity(rule.Exprs))
		}
		switch {
		case markedForAny(rule):
			rules[i].role = roleMarked
		case i < controller:
			rules[i].role = roleBarrier
		case r.beginsDefault(conn, rules[i].action):
			rules[i].role = roleDefault
		}
	}
	plan := planForward(rules, wanted)

	for _, at := range plan.remove {
		_ = conn.DelRule(&nftables.Rule{Table: r.chain.Table, Chain: r.chain, Handle: r.rules[at].Handle}) // it fails only for rules without a handle
	}
	_, comment := mark(r.bridge)
	for _, in := range plan.insert {
		next := &nftables.Rule{Table: r.chain.Table, Chain: r.chain, Exprs: compiled[in.wanted], UserData: comment}
		if in.at == 0 {
			conn.InsertRule(next)
		} else {
			next.Position = r.rules[in.at-1].Handle
			conn.AddRule(next)
		}
	}
	return plan.Result
}

func has[E expr.Any](r *nftables.Rule) bool {
	return slices.ContainsFunc(r.Exprs, func(e expr.Any) bool { _, ok := e.(E); return ok })
}

func leadingJump(r *nftables.Rule) bool { return actionOf(r).leads() }

// leads reports whether a rule jumps to a chain in which Kubernetes or a user of Docker may drop.
func (a action) leads() bool { return a.chain == "DOCKER-USER" || strings.HasPrefix(a.chain, "KUBE-") }

func (a action) mayDeny() bool { return a.denies || a.delegates }

// beginsDefault reports whether a rule and the rules below it handle the traffic that nobody has
// decided about. ufw logs such traffic as blocked before it applies the policy. actions returns the
// rules of a chain.
func (a action) beginsDefault(actions func(chain string) []action) bool {
	if strings.HasSuffix(a.chain, "-after-logging-forward") {
		return true
	}
	return !a.leads() && a.deniesAll(actions, 0)
}

// maxJumps is the depth of the kernel's jump stack in nftables.
const maxJumps = 16

// deniesAll reports whether an action is unconditional, and denies or leads to a chain that denies by
// default.
func (a action) deniesAll(actions func(chain string) []action, depth int) bool {
	if a.conditional || a.chain == "" || depth == maxJumps {
		return a.denies && !a.conditional
	}
	for _, next := range actions(a.chain) {
		if next.ends && !next.conditional {
			return false
		}
		if next.deniesAll(actions, depth+1) {
			return true
		}
	}
	return false
}

// action is what a rule does.
type action struct {
	conditional bool   // it applies only to some packets
	denies      bool   // it drops or rejects
	ends        bool   // it accepts or returns
	delegates   bool   // a chain, a verdict map or a program in user space decides
	chain       string // the target of a jump
}

func actionOf(r *nftables.Rule) (a action) {
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Counter, *expr.Log:
		case *expr.Verdict:
			a.denies, a.ends = e.Kind == expr.VerdictDrop, e.Kind == expr.VerdictAccept || e.Kind == expr.VerdictReturn
			a.chain, a.delegates = e.Chain, e.Chain != ""
		case *expr.Reject:
			a.denies = true
		case *expr.Queue:
			a.delegates = true
		case *expr.Target:
			a.denies, a.delegates = e.Name == "REJECT", e.Name == "NFQUEUE"
		case *expr.Lookup:
			a.conditional, a.delegates = true, e.IsDestRegSet && e.DestRegister == unix.NFT_REG_VERDICT
		default:
			a.conditional = a.conditional || comment(e) == ""
		}
	}
	return a
}

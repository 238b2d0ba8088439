package ruleset

import "golang.org/x/sys/unix"

// A source provides the rules and sets for a walk.
type source interface {
	rulesOf(Chain) (rules [][]expression, ok bool)
	lookup(set Chain, key []bits) found
}

// walk evaluates one base chain and the chains that it jumps to.
type walk struct {
	source source
	packet *packet
	base   *chain
	skip   func(Rule) bool // may be nil
	passes map[Chain]pass  // results so far, so that each chain is evaluated once

	accepts, drops []Rule // that a packet may reach
	firstEffect    *Rule  // the first rule that may do more than accept a packet
}

func newWalk(s source, base *chain, p *packet, skip func(Rule) bool) *walk {
	return &walk{source: s, packet: p, base: base, skip: skip, passes: map[Chain]pass{}}
}

// pass describes how packets leave a rule or a chain.
type pass struct {
	continues bool // a packet may go on to the next rule
	returns   bool // a packet may go back to the calling chain
	// usual is the verdict for a packet that matches only the rules that all packets of the class match:
	// NFT_CONTINUE, NFT_RETURN, or the final verdict of the rule by.
	usual int32
	by    Rule
}

var (
	continuing = pass{continues: true, usual: unix.NFT_CONTINUE}
	returning  = pass{returns: true, usual: unix.NFT_RETURN}
)

// run evaluates the base chain, including its policy.
func (w *walk) run() pass {
	p := w.chain(w.base.Chain)
	if !p.returns {
		return p
	}
	policy, code := Rule{Chain: w.base.Chain}, int32(verdictAccept)
	if w.base.drops && !w.skips(policy) {
		code = verdictDrop
	}
	if last := w.follow(policy, verdict{code: code}); p.usual == unix.NFT_RETURN {
		return last
	}
	return p
}

func (w *walk) skips(r Rule) bool { return w.skip != nil && w.skip(r) }

func (w *walk) noteEffect(at Rule) {
	if w.firstEffect == nil {
		w.firstEffect = new(at)
	}
}

func (w *walk) chain(name Chain) pass {
	if p, done := w.passes[name]; done {
		return p
	}
	w.passes[name] = returning // ends the recursion if an inconsistent dump contains a loop
	rules, ok := w.source.rulesOf(name)
	if !ok {
		w.noteEffect(Rule{name, 1})
	}
	p := continuing
	for i := 0; i < len(rules) && p.continues; i++ {
		if at := (Rule{name, i + 1}); !w.skips(at) {
			p = p.then(w.apply(at, w.rule(rules[i])))
		}
	}
	if p.continues {
		p = p.then(returning)
	}
	w.passes[name] = p
	return p
}

// then returns the result of p followed by the next rule.
func (p pass) then(next pass) pass {
	p.continues, p.returns = next.continues, p.returns || next.returns
	if p.usual == unix.NFT_CONTINUE {
		p.usual, p.by = next.usual, next.by
	}
	return p
}

// apply follows each verdict that a rule may give.
func (w *walk) apply(at Rule, o outcome) pass {
	if o.effect {
		w.noteEffect(at)
	}
	p := continuing
	for _, v := range o.verdicts {
		if next := w.follow(at, v); o.match == always {
			p = next
		} else {
			p.returns = p.returns || next.returns
		}
	}
	return p
}

func (w *walk) follow(at Rule, v verdict) pass {
	switch v.code {
	case unix.NFT_CONTINUE:
		return continuing
	case unix.NFT_RETURN:
		return returning
	case unix.NFT_GOTO:
		return w.chain(Chain{at.Family, at.Table, v.chain})
	case unix.NFT_JUMP:
		p := w.chain(Chain{at.Family, at.Table, v.chain})
		if p.continues, p.returns = p.returns, false; p.usual == unix.NFT_RETURN {
			p.usual = unix.NFT_CONTINUE
		}
		return p
	case verdictDrop, verdictReject:
		w.noteEffect(at)
		w.drops = append(w.drops, at)
	case verdictAccept:
		w.accepts = append(w.accepts, at)
	default: // a program in user space decides, and normally accepts
		w.noteEffect(at)
		w.accepts = append(w.accepts, at)
	}
	return pass{usual: v.code, by: at}
}

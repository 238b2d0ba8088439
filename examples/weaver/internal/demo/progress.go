package demo

import (
	"fmt"
	"io"
	"time"
)

// progress reports the progress of the demo: on a terminal with a line that is overwritten, elsewhere with a line for each step.
type progress struct {
	out      io.Writer
	terminal bool
	start    time.Time
	step     string
}

// begin begins a step.
func (p *progress) begin(step string) {
	p.step = step
	p.detail("")
}

// detail reports the progress within the step, on terminals only.
func (p *progress) detail(format string, args ...any) {
	if p.terminal {
		fmt.Fprintf(p.out, "%s ... %s", p.line(), fmt.Sprintf(format, args...))
	}
}

// done ends the step.
func (p *progress) done() { fmt.Fprintln(p.out, p.line()) }

// line returns the text for the current step. On a terminal, it overwrites the previous text.
func (p *progress) line() string {
	line := fmt.Sprintf("%5.1fs  %s", time.Since(p.start).Seconds(), p.step)
	if p.terminal {
		return "\r\x1b[K" + line
	}
	return line
}

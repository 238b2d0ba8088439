package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"text/template"
)

// Weave Net's status port takes templates from any host, and package text/template cannot be
// canceled and has no limits. A client's template is therefore rewritten: every loop iteration,
// template call, argument and result is charged to a budget, as is the output.

const (
	maxSource = 8 << 10
	// The budget, in bytes, grows with the data, so that a template can visit all of a large report.
	// It counts work instead of time, so that the result does not depend on the host's load.
	baseBudget    = 8 << 20
	budgetPerByte = 4
	// minResult is the cost of evaluating a value of any size.
	minResult = 16
)

var (
	// ErrTemplateSyntax matches the errors for templates that cannot be parsed.
	ErrTemplateSyntax = errors.New("invalid template")
	// ErrTemplateLimit is wrapped by the errors for templates that exceed a limit.
	ErrTemplateLimit = errors.New("template exceeds a limit")
)

// syntaxError keeps the parser's message, which clients of Weave Net's API expect unchanged.
type syntaxError struct{ error }

func (syntaxError) Is(target error) bool { return target == ErrTemplateSyntax }

// ExecuteTemplate applies a template to data, which must be encodable as JSON. In addition to the standard
// functions, the template can call json. ExecuteTemplate stops when ctx is canceled.
func ExecuteTemplate(ctx context.Context, source string, data any) (string, error) {
	if len(source) > maxSource {
		return "", fmt.Errorf("%w: it is longer than %d bytes", ErrTemplateLimit, maxSource)
	}
	r := &templateRun{ctx: ctx}
	t, err := template.New("report").Funcs(r.funcs()).Parse(source)
	if err != nil {
		return "", syntaxError{err}
	}
	if err := instrument(t); err != nil {
		return "", err
	}
	t.Funcs(template.FuncMap{stepFunc: r.step, resultFunc: r.result}) // after Parse, so that the source cannot call them

	encoded, err := json.Marshal(data)
	if err != nil {
		return "", err
	}
	r.budget = baseBudget + budgetPerByte*int64(len(encoded))
	if err := t.Execute(r, data); r.err != nil {
		return "", r.err // without the position, which would show the inserted calls
	} else if err != nil {
		return "", err
	}
	return r.out.String(), nil
}

// A templateRun is the state of one execution.
type templateRun struct {
	ctx    context.Context
	budget int64
	err    error
	out    strings.Builder
}

// check returns an error if the execution must stop, or has fewer than n bytes of its budget left.
func (r *templateRun) check(n int64) error {
	if r.err == nil && n > r.budget {
		r.err = fmt.Errorf("%w: it loops too often or produces too much text", ErrTemplateLimit)
	}
	if r.err == nil {
		r.err = context.Cause(r.ctx)
	}
	return r.err
}

func (r *templateRun) spend(n int) error {
	r.budget -= int64(n)
	return r.check(0)
}

func (r *templateRun) Write(b []byte) (int, error) {
	if err := r.spend(len(b)); err != nil {
		return 0, err
	}
	return r.out.Write(b)
}

func (r *templateRun) step(cost int) (string, error) { return "", r.spend(cost) }

// result charges for a value by its size, because producing, comparing or hashing a string takes time
// in proportion to its length, and range sorts the keys of a map. The reflect.Value keeps the value
// addressable, so that the template can still call its pointer methods.
func (r *templateRun) result(v reflect.Value) (reflect.Value, error) {
	size, value := 0, v
	if value.Kind() == reflect.Interface {
		value = value.Elem()
	}
	if kind := value.Kind(); kind == reflect.String || kind == reflect.Map || kind == reflect.Slice && value.Type().Elem().Kind() == reflect.Uint8 {
		size = value.Len()
	}
	return v, r.spend(max(size, minResult))
}

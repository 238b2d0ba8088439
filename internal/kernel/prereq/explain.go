package prereq

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	// explainTimeout limits the delay that an explanation adds to a failed request.
	explainTimeout = 5 * time.Second
	// findingsLifetime is how long an Explainer trusts its findings. A module may be installed at any time.
	findingsLifetime = time.Minute
)

// Explain adds the cause and the remedy to an error if the kernel lacks a requirement of the features.
// Otherwise it returns err, which may be nil.
//
// The kernel returns the same few error numbers for missing support and for ordinary mistakes. After such
// an error, Explain runs the features' probes, which takes tens of milliseconds.
func Explain(err error, features ...Feature) error { return new(Explainer).Explain(err, features...) }

// An Explainer is like [Explain] for a caller that repeats its requests, or makes them for every
// workload. It probes each feature at most once a minute. The zero value is ready for use, and is safe
// for concurrent use.
type Explainer struct {
	survey func(context.Context, ...Feature) map[Feature][]*Finding // nil means Survey

	mu       sync.Mutex
	findings map[Feature][]*Finding
	since    time.Time // of the oldest findings
}

// Explain is like the function [Explain].
func (e *Explainer) Explain(err error, features ...Feature) error {
	if err == nil {
		return nil
	}
	_, explained := errors.AsType[*Finding](err)
	if explained || !isRefusal(err) {
		return err
	}

	added := map[Requirement]bool{}
	for _, feature := range features {
		for _, f := range e.findingsOf(feature) {
			if !f.Unknown && !added[f.Requirement] {
				added[f.Requirement] = true
				err = fmt.Errorf("%w; %w", err, f)
			}
		}
	}
	return err
}

func (e *Explainer) findingsOf(feature Feature) []*Finding {
	e.mu.Lock()
	defer e.mu.Unlock()

	if time.Since(e.since) >= findingsLifetime {
		e.findings = map[Feature][]*Finding{}
		e.since = time.Now()
	}
	if list, known := e.findings[feature]; known {
		return list
	}

	survey := e.survey
	if survey == nil {
		survey = Survey
	}
	ctx, cancel := context.WithTimeout(context.Background(), explainTimeout)
	defer cancel()

	e.findings[feature] = survey(ctx, feature)[feature]
	return e.findings[feature]
}

package prereq

import (
	"context"
	"errors"
	"slices"
	"syscall"
)

// A Finding describes a requirement that the kernel does not meet, or may not meet. As an error, it
// has the cause and the remedy.
type Finding struct {
	Requirement Requirement
	// Unknown is true if the requirement could not be tested, and the kernel's files do not settle it.
	Unknown bool

	Cause  string
	Remedy string
	// Command is a shell command that carries out the remedy, if one is known.
	Command string
}

func (f *Finding) Error() string { return f.Cause + "; " + f.Remedy }

// Missing returns the cause and the remedy for a requirement that the caller has found to be missing.
// It reads the kernel's files, and runs no probe.
func (r Requirement) Missing() error { return thisHost().missing(r) }

// Survey tests the kernel, and returns the findings for each of the features that it may not support.
// Once ctx is done, Survey relies on the kernel's files for the remaining requirements.
func Survey(ctx context.Context, features ...Feature) map[Feature][]*Finding {
	p := startProber()
	defer p.close()

	probe := func(r Requirement) error { return p.probe(ctx, r) }
	return survey(thisHost(), probe, features)
}

// isRefusal reports whether an error may mean that the kernel does not support a request.
func isRefusal(err error) bool {
	refusals := []error{
		errors.ErrUnsupported, // also matches ENOSYS and EOPNOTSUPP
		syscall.ENOENT, syscall.ENODEV, syscall.EINVAL, syscall.EAFNOSUPPORT, syscall.EPROTONOSUPPORT,
	}
	return slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) })
}

// These results of a probe leave the verdict to the kernel's files.
var (
	errNoProbe   = errors.New("the requirement has no probe")
	errNotLoaded = errors.New("the module is not loaded")
)

// A surveyor tests each requirement at most once.
type surveyor struct {
	host  *host
	probe func(Requirement) error
	found map[Requirement]*Finding // nil for a requirement that is met
}

func survey(h *host, probe func(Requirement) error, features []Feature) map[Feature][]*Finding {
	s := surveyor{host: h, probe: probe, found: map[Requirement]*Finding{none: nil}}
	result := map[Feature][]*Finding{}

	for _, feature := range features {
		for _, r := range s.needs(feature.Describe()) {
			if f := s.test(r); f != nil && !slices.Contains(result[feature], f) {
				result[feature] = append(result[feature], f)
			}
		}
	}
	return result
}

// needs returns the requirements of a feature on this kernel.
func (s *surveyor) needs(d Description) []Requirement {
	if len(d.NeedsWithoutTCX) == 0 || s.test(TCX) == nil {
		return d.Needs
	}
	return slices.Concat(d.Needs, d.NeedsWithoutTCX)
}

// test returns nil if a requirement is met. If its parent is missing, it returns the parent's finding.
func (s *surveyor) test(r Requirement) *Finding {
	if f, done := s.found[r]; done {
		return f
	}

	f := s.test(requirements[r].parent)
	if f == nil || f.Unknown {
		f = s.judge(r, s.probeLoaded(r))
	}
	s.found[r] = f
	return f
}

// probeLoaded probes a requirement. If another process is loading the module at that moment, modprobe
// returns before the module works, and the kernel refuses the request. probeLoaded then waits and probes again.
func (s *surveyor) probeLoaded(r Requirement) error {
	result := s.probe(r)
	if isRefusal(result) && s.host.awaitModule(requirements[r].module) {
		return s.probe(r)
	}
	return result
}

// judge combines the result of a probe with the kernel's files.
func (s *surveyor) judge(r Requirement, result error) *Finding {
	if result == nil {
		return nil
	}
	if f, ok := errors.AsType[*Finding](result); ok { // the probe knows the cause
		return f
	}
	if isRefusal(result) {
		return s.host.missing(r)
	}

	d := requirements[r]
	notLoaded := errors.Is(result, errNotLoaded)
	evidence := s.host.examine(r)
	switch evidence {
	case inKernel:
		return nil
	case installed:
		if s.host.hasLoaders(d) {
			return nil
		}
		return s.host.missing(r)
	case notBuilt, blocked:
		return s.host.missing(r)
	case notInstalled:
		mayBeUnneeded := d.merged || d.optional
		if !mayBeUnneeded || s.host.config() != "" {
			return s.host.missing(r)
		}
	case removed:
		if notLoaded { // otherwise the code could be built in
			return s.host.missing(r)
		}
	}

	if notLoaded {
		f := s.host.missing(r)
		f.Unknown = s.host.mayLoad(d)
		return f
	}

	cause := result.Error()
	if evidence == tooOld {
		cause = "the kernel is older than " + d.since.String() + ", but may have backports"
	}
	return &Finding{Requirement: r, Unknown: true, Cause: cause}
}

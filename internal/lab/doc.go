// Package lab creates virtual hosts on this machine, for tests and demonstrations with real sockets and packets. Each host is a
// network namespace. Links and switches connect the hosts, and a host may have containers.
//
//	l, err := lab.New()
//	defer l.Close()
//	lan, err := l.Switch("lan")                                    //   a ---[lan]--- b
//	a, err := l.Host("a")
//	b, err := l.Host("b")
//	toA, err := lan.Join(a, netip.MustParsePrefix("10.0.0.1/24"))
//	toB, err := lan.Join(b, netip.MustParsePrefix("10.0.0.2/24"))
//	out, err := a.Command(ctx, "ping", "-c1", "10.0.0.2").Output()
//	err = toB.Cut()
//
// The namespaces are anonymous, and exist only while this process holds them open. The commands
// that run in them are killed when this process exits. A lab therefore leaves nothing behind, even
// after a crash.
//
// Creating namespaces requires privileges, which ordinary users can obtain in a user namespace. A
// running Go program cannot enter a user namespace, so [Reexec] restarts the program in a new user
// namespace if necessary. Package labtest does this for tests.
//
// # Guests
//
// A test may need a kernel [Feature] that the running kernel lacks. It then runs in a [Guest]:
// another Linux kernel, under User Mode Linux or qemu, that shares this machine's files. The
// kernels and the other third-party programs that tests need come from package toolbox. See
// docs/design/testing.md.
package lab

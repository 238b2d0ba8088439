package main

import "slices"

// unmeasuredCommands gives the reason for each command that has no row.
var unmeasuredCommands = map[string]string{
	"cluster cleanup":   "needs a Kubernetes API server",
	"cluster downgrade": "runs once in the life of a node, on Weave Net's files",
	"cluster run":       "needs a Kubernetes API server; its daemon is the daemon of launch",
	"demo":              "starts a cluster of its own, whose size is fixed",
	"docker-plugin":     "only relays the calls of a Docker engine",
	"downgrade":         "runs once in the life of a host, on Weave Net's files",
	"forward":           "runs the program weaver-station; see the rows of package station",
	"install":           "changes the machine's systemd service",
	"policy stats":      "needs the pods of a Kubernetes cluster",
	"policy suggest":    "needs the pods of a Kubernetes cluster",
	"policy watch":      "needs the pods of a Kubernetes cluster",
	"proxy":             "runs the program weaver-station; see the rows of package station",
	"reset":             "removes the host that is being measured",
	"set":               "changes the machine's systemd service",
	"uninstall":         "changes the machine's systemd service",
}

func (s *breadthSite) cycles() []cycle {
	// The cycles that replace daemons come last, because they disturb the cluster for a while.
	return slices.Concat(s.readCycles(), s.dnsCycles(), s.idleCycles(), s.changeCycles(), s.remoteCycles(), s.cniCycles(), s.hostCycles())
}

// readCycles returns the commands that change nothing. See [breadthSite.expand] for the variables.
func (s *breadthSite) readCycles() []cycle {
	read := func(r row, line string) cycle { return reads(r, s.command(line)) }
	local := func(r row, line string) cycle { return reads(r, s.offline(line)) }

	return []cycle{
		read(item("weaver status"), "status"),
		read(item("weaver status problems"), "status problems"),
		read(item("weaver status targets"), "status targets"),
		read(listing("weaver status connections"), "status connections"),
		read(listing("weaver status paths"), "status paths"),
		read(listing("weaver status peers"), "status peers"),
		read(listing("weaver status dns"), "status dns"),
		read(listing("weaver status ipam"), "status ipam"),
		read(listing("weaver status services"), "status services"),
		read(listing("weaver status --json"), "status --json"),
		read(listing("weaver ps"), "ps"),
		read(item("weaver ps CONTAINER"), "ps $workload"),
		read(item("weaver inspect"), "inspect $workload"),
		read(item("weaver prime"), "prime"),
		read(listing("weaver network list"), "network list"),
		read(listing("weaver route list"), "route list"),
		read(listing("weaver peers list"), "peers list"),
		read(item("weaver peers list --self"), "peers list --self"),
		read(listing("weaver password status"), "password status"),
		read(listing("weaver report"), "report"),
		read(listing("weaver report --archive"), "report --archive -o -"),
		read(listing("weaver export"), "export"),
		read(item("weaver trace"), "trace $first $second"),
		{quietWindow, []step{{listing("weaver top"), s.command("top --json --interval 1s")}}},
		{quietWindow, []step{{listing("weaver check"), s.command("check")}}},
		reads(item("weaver watch, until its first event"), s.firstLine("watch --all")),
		reads(item("weaver ui, until it listens"), s.firstLine("ui --no-browser")),

		local(item("weaver version"), "version"),
		local(item("weaver help"), "help attach"),
		local(item("weaver completion"), "completion bash"),
		local(item("weaver operator-key"), "operator-key $dir/$random"),
		local(item("weaver cluster manifest"), "cluster manifest --password-secret secret"),
		{shortWindow, []step{
			{do: s.write("env", func() string { return "WEAVE_PASSWORD=" + benchPassword + "\n" })},
			{item("weaver check-env"), s.offline("check-env $dir/env")},
		}},
		{shortWindow, []step{
			{do: s.write("pods.json", s.pods)},
			{listing("weaver policy explain"), s.offline("policy explain --state $dir/pods.json shop/pod0 shop/pod1:80")},
		}},
	}
}

func (s *breadthSite) idleCycles() []cycle {
	return []cycle{
		changes(step{row: row{Name: "idle daemon", Kind: idleRow}}),
		changes(step{do: s.startWatcher}, step{row: row{Name: "idle daemon, watched", Kind: idleRow}}, step{do: s.stopWatcher}),
	}
}

// changeCycles returns the commands that change the measured host.
func (s *breadthSite) changeCycles() []cycle {
	run := func(name, line string) step { return step{item(name), s.command(line)} }
	attach := func(variant, flags string) cycle {
		return changes(
			run("weaver attach"+variant, "attach --id spare --name $random "+flags+" $spare"),
			run("weaver detach"+variant, "detach --id spare"))
	}

	return []cycle{
		attach("", ""),
		attach(", in a network", "--network $network"),
		attach(", as a backend", "--service $service"),
		attach(", with access lists", "--allow-from $first:80 --allow-to $name:443"),
		changes(
			run("weaver attach, a kept guest", "attach --tap --name guest guest"),
			run("weaver detach, a kept guest", "detach --id guest")),
		changes(
			run("weaver dns-add", "dns-add 192.0.2.7 --name added"),
			run("weaver dns-remove", "dns-remove 192.0.2.7 --name added")),
		changes(
			run("weaver expose", "expose 10.200.0.1/24"),
			run("weaver hide", "hide 10.200.0.1/24")),
		changes(
			run("weaver network create", "network create job"),
			run("weaver network expose", "network expose job"),
			run("weaver network hide", "network hide job"),
			run("weaver network remove", "network remove job")),
		changes(
			run("weaver route add", "route add 192.168.7.0/24"),
			run("weaver route remove", "route remove 192.168.7.0/24")),
		changes(
			run("weaver route unrestrict", "route unrestrict"),
			run("weaver route restrict", "route restrict")),
		changes(
			run("weaver connect", "connect $neighbourAddr"),
			run("weaver forget", "forget $neighbourAddr")),
		changes(
			step{do: s.saved("backup.yaml", "export")},
			step{listing("weaver apply"), s.command("apply -f $dir/backup.yaml --as $self")}),
	}
}

// remoteCycles returns the changes that the measured daemon only hears of.
func (s *breadthSite) remoteCycles() []cycle {
	arrives := func(name, line string) step { return step{item("another host " + name), s.remote(line)} }

	return []cycle{
		changes(
			arrives("attaches a container", "attach --id spare --name $random $spare"),
			arrives("detaches a container", "detach --id spare")),
		changes(
			arrives("adds a backend", "attach --id spare --service $service $spare"),
			arrives("removes a backend", "detach --id spare")),
		changes(
			arrives("adds a service", "attach --id spare --service $random $spare"),
			arrives("removes a service's last backend", "detach --id spare")),
		changes(
			arrives("creates a network", "network create far"),
			arrives("removes a network", "network remove far")),
		changes(
			arrives("adds a route", "route add 192.168.8.0/24"),
			arrives("removes a route", "route remove 192.168.8.0/24")),
	}
}

// hostCycles returns the commands that concern whole hosts.
func (s *breadthSite) hostCycles() []cycle {
	const key = " --key-file $dir/operator.pem"

	return []cycle{
		changes(
			step{listing("weaver launch, another host joins"), s.joinGuest},
			step{item("weaver leave, on another host"), s.leaveGuest},
			step{do: s.killGuest}),
		changes(
			step{do: s.joinGuest},
			step{item("another host dies"), s.killGuest},
			step{item("weaver rmpeer"), s.command("rmpeer $guest")}),
		changes(
			step{item("weaver peers revoke"), s.command("peers revoke --keep-password $neighbour" + key)},
			step{listing("weaver peers restore"), s.command("peers restore $neighbour" + key)}),
		changes(
			step{do: s.saved("identities", "peers list")},
			step{do: s.write("password", s.newPassword)},
			step{listing("weaver password rotate"), s.command("password rotate --force --identities $dir/identities --new-password-file $dir/password" + key)}),
		changes(step{listing("weaver launch, a restart"), s.restart}),
		{shortWindow, []step{
			{do: s.recordFlows},
			{listing("weaver flows"), s.command("flows")},
			{item("weaver flows NAME"), s.command("flows $second")},
		}},
	}
}

package problem

// Problems with subnet routes.
const (
	RouteDown        Code = "route-down"
	RouteUnused      Code = "route-unused"
	RouteInDoubt     Code = "route-in-doubt"
	RouteStillClosed Code = "route-still-closed"
	ExitMissing      Code = "exit-missing"
	RoutingRefused   Code = "routing-refused"
)

var routeKinds = []Kind{{
	Code:    RouteDown,
	Meaning: "A subnet route has no working gateway",
	Remedy:  "repair one of the gateways, add the route on another host, or remove the route",
}, {
	Code:    RouteUnused,
	Meaning: "A workload on this host does not use a subnet route, because another route takes precedence",
	Remedy:  "renumber one of the subnets, or add a route that is more specific than the host's subnet; ignore this if both are the same LAN",
	Warning: true,
}, {
	Code:    RouteInDoubt,
	Meaning: "This gateway may have lost its subnet; a standby takes over unless one dead machine could be the cause",
	Remedy:  "check the host's link, VLAN and routes to the subnet; if a route was deleted on purpose, add the subnet route again",
	Warning: true,
}, {
	Code:    RouteStillClosed,
	Meaning: "This exit gateway keeps refusing a subnet after another network's route to that subnet was removed",
	Remedy:  "if the exit route's network may reach the subnet, pass the exit route to Node.Unrestrict",
	Warning: true,
}, {
	Code:    ExitMissing,
	Meaning: "A workload asks for an exit gateway, but its network has none",
	Remedy:  "add the route 0.0.0.0/0 to that network on some host, with Node.AddRoute",
	Warning: true,
}, {
	Code:    RoutingRefused,
	Meaning: "In the last hour, a machine outside the overlay or a workload of another host has tried to use this host as a router",
	Remedy: "to let a subnet call workloads, use Node.AddRoute with NoMasquerade and Inbound; to let workloads call a subnet, use Node.AddRoute; " +
		"if a workload of this host forwards for the client, attach the workload again with Request.AllowAddresses set to the client's address; " +
		"to route for anybody, use Node.Unrestrict; to keep refusing without this warning, use Node.Restrict",
	Warning: true,
}}

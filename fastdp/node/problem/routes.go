package problem

// Problems with subnet routes.
const (
	RouteDown   Code = "route-down"
	RouteUnused Code = "route-unused"
)

var routeKinds = []Kind{{
	Code:    RouteDown,
	Meaning: "A subnet route has no working gateway",
	Remedy:  "repair one of the gateways, add the route on another host, or remove the route",
}, {
	Code:    RouteUnused,
	Meaning: "A workload on this host does not use a subnet route, because another route takes precedence",
	Remedy:  "renumber one of the subnets, or add a more specific route",
	Warning: true,
}}

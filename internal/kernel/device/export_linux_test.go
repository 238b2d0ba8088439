package device

var (
	SubnetEvents   = subnetEvents
	AffectsSubnets = affectsSubnets
	ParseLinkRoute = parseLinkRoute
	ReadyIPv6      = readyIPv6
)

package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// behaviours maps what the acceptance suite of Weave Net 2.8 demands, by test and group of assertions, to the test that covers it
// here: in this package, or in the one before the colon. Those of a cluster are in the package for Kubernetes.
const behaviours = `
090.1  the daemon is restarted after a crash               TestWeaveLaunch
090.2  not with --no-restart                               TestWeaveLaunch
140.1  attach with fixed and automatic addresses; ps       TestWeaveAddresses
190.1  MTU 65535 without fast datapath                     TestWeaveWithoutFastDatapath
190.2  streams find the path MTU                           TestWeaveWithoutFastDatapath
191.1  bridge down and daemon killed                       TestWeaveBridgeDown
191.2  the same with fast datapath                         TestKernelRepair
191.3  firewall rules after a crash                        TestFirewallOfKilledDaemon
135.1  firewall rules after a reload                       fastdp/internal/host/firewall:TestRulesAreRepaired
135.2  the same with an exposed host                       fastdp/internal/host/firewall:TestRulesAreRepaired
330.1  hosts reset one after the other                     TestWeaveReset
390.1  peer name from the bridge                           TestNameStays
390.2  peer name from the stored data                      TestNameStays
390.3  peer name after a reset                             mesh/peer:TestVectorDefaultName
390.4  peer name of another machine                        mesh/peer:TestVectorDefaultName
100.1  plain and ip: addresses across hosts                TestWeaveEncryption
100.2  automatic addresses in a default subnet             TestWeaveSubnets
100.3  net: addresses                                      TestWeaveAddresses
100.4  a restarted container gets its address again        TestWeaveReusedAddress
100.5  addresses are not reused too soon                   TestDeadContainer
101.1  TCP across hosts                                    TestWeaveWithoutFastDatapath
101.2  metrics of connections                              TestWeaveEncryption
105.1  a packet filter drops long datagrams                TestWeaveLengthRule
110.1  encryption in user space                            TestWeaveEncryption
111.1  encryption in the kernel                            TestKernelKilledDaemon
111.2  nothing in the clear                                TestKernelPasswordForgotten
111.3  no encryption state after a reset                   TestKernelStoppedDaemon
115.1  trusted subnets on one side                         TestWeaveEncryption
115.2  trusted subnets on both sides                       TestWeaveEncryption
120.1  a chain of hosts, with discovery                    TestWeaveChain
120.2  without discovery                                   TestWeaveChain
120.3  the host in the middle has no allocator             TestWeaveChain
120.4  the host in the middle is stopped                   TestWeaveChain
150.1  connect to peers that are not there                 TestWeaveTargets
150.2  connect --replace                                   TestWeaveTargets
150.3  forget                                              TestWeaveTargets
175.1  targets after a crash                               TestWeaveTargets
175.2  launch --resume                                     TestWeaveTargets
175.3  launch with other targets                           TestWeaveTargets
300.1  address of a stopped container, at once             TestWeaveReusedAddress
300.2  the same for a running container                    TestWeaveReusedAddress
320.1  fixed addresses inside the range                    TestWeaveLostData
320.2  lost data on two hosts                              TestWeaveLostData
320.3  a claim waits for a ring                            ipam:TestClaimsBeforeTheRing
320.4  addresses outside the range need none               TestWeaveFirstRing
320.5  the claim succeeds with the ring                    ipam:TestClaimsBeforeTheRing
335.1  rmpeer after a crash                                TestWeaveRemovedPeer
335.2  then an address on a third host                     TestWeaveRemovedPeer
340.1  too few electors                                    TestWeaveFirstRing
340.2  enough electors                                     TestWeaveFirstRing
350.1  no ring while nobody needs one                      TestWeaveFirstRing
350.2  an observer needs one                               TestWeaveFirstRing
360.1  rings made independently                            ipam:TestConflictingRingsOfTwoGroups
362.1  another range                                       TestRestart
370.1  containers and exposed hosts                        TestWeaveLostData
370.2  one host starts before the other                    TestWeaveLostData
370.3  the address of the bridge is not allocated          TestWeaveLostData
380.1  the same seeds on hosts that are not connected      TestWeaveSeeds
380.2  then connected                                      TestWeaveSeeds
380.3  another peer name                                   TestWeaveSeeds
500.1  several addresses at once                           TestWeaveAddresses
500.2  detach some, then all                               TestWeaveAddresses
500.3  attach further ones                                 TestWeaveAddresses
500.4  expose and hide                                     TestWeaveAddresses
500.5  detach without an address                           TestWeaveAddresses
500.6  invalid subnets                                     TestWeaveAddresses
510.1  detach without a ring                               TestWeaveFirstRing
510.2  hide without a ring                                 TestWeaveFirstRing
130.1  separate subnets                                    TestWeaveSubnets
130.2  expose in one subnet                                TestWeaveSubnets
130.3  expose in the default subnet                        TestWeaveSubnets
130.4  hide                                                TestWeaveSubnets
130.5  other hosts reach a container by way of the host    TestOutside
200.1  names of containers                                 TestWeaveNames
200.2  names of the host                                   TestWeaveNames
210.1  names of other hosts                                TestWeaveSeeds
210.4  further addresses for a name                        TestWeaveNames
215.1  names of the previous run of a peer                 dns:TestRestartRemovesOldNames
220.1  another domain                                      dns/dnsserver:TestEveryNameResolves
245.1  case of names                                       dns:TestCaseOfNames
245.2  case of reverse queries                             dns/dnsserver:TestEveryNameResolves
245.3  two spellings of one name                           dns:TestCaseOfNames
240.1  dns-add for a container                             TestWeaveNames
240.2  several names                                       TestWeaveNames
240.3  dns-remove                                          TestWeaveNames
240.4  names without a container                           TestWeaveNames
250.1  other types and unknown names                       dns/dnsserver:TestVectors
255.1  names after stop and launch                         TestWeaveContainersWithoutDaemon
260.1  names of removed containers                         TestWeaveNames
265.1  one address for several containers in turn          TestWeaveNames
290.1  names of other domains                              dns/dnsserver:TestForwardUnchanged
295.1  many addresses for a name                           dns/dnsserver:TestHugeName
700.1  status and report agree                             TestWeaveStatus
700.2  the nickname                                        TestWeaveStatus
700.3  status dns                                          TestWeaveNames
700.4  status targets and connections                      TestWeaveStatus
700.5  the MTU of a connection                             TestWeaveEncryption
700.6  no check for new versions                           TestWeaveStatus
195.1  containers without a route for multicast            TestDockerProxyOptions
195.2  the same on the network                             TestDockerNetwork
195.3  networks with and without the route                 TestDockerNetwork
200.3  static names                                        TestDockerProxyFirstProcess
205.1  no DNS server                                       TestWeaveStatus
210.2  the same names on several hosts                     TestDockerProxyNames
210.3  all containers end and start                        TestDockerProxyNames
225.1  subdomains                                          TestDockerProxyDomains
230.1  short names                                         TestDockerProxyDomains
230.2  names of one label                                  dns/dnsserver:TestEveryNameResolves
280.1  names without the DNS server                        TestDockerProxyOptions
280.3  static names in /etc/hosts                          TestDockerWeaveCommand
310.1  containers get their address again                  TestDockerProxyRestarts
605.1  inspect shows the address                           TestDockerProxyFirstProcess
610.1  the first process finds the interface               TestDockerProxyFirstProcess
610.2  an image made of a container                        TestDockerProxyContainers
610.3  exec in another container                           TestDockerProxyFirstProcess
610.4  the waiting program is not writable                 TestDockerProxyFirstProcess
610.5  number of mounts                                    TestDockerProxyContainers
610.6  unknown commands                                    TestDockerProxyFirstProcess
615.1  the address of the host name                        TestDockerProxyFirstProcess
615.2  the same without changes to /etc/hosts              TestDockerProxyOptions
620.1  entrypoints and commands                            examples/weaver/internal/docker/proxy:TestCreate
620.2  requests with few fields                            examples/weaver/internal/docker/proxy:TestCreate
630.1  containers with and without a host name             TestDockerProxyDomains
630.2  without DNS                                         TestDockerProxyOptions
635.1  short names by exec                                 TestDockerProxyDomains
640.1  restart of a container                              TestDockerProxyRestarts
640.2  restart of the daemon                               TestDockerProxyRestarts
640.3  restart by the policy                               TestDockerProxyRestarts
640.4  restart of Docker                                   TestDockerProxyRestarts
640.5  more containers than addresses, one after another   TestDockerManyContainers
640.6  restart without a daemon                            TestDockerProxyRestarts
650.1  env and config without a daemon                     TestWeaveWords
650.2  env and config                                      TestDockerWeaveCommand
650.3  the command with that environment                   TestDockerWeaveCommand
650.4  several addresses                                   TestDockerProxyOptions
655.1  long answers                                        examples/weaver/internal/docker/proxy:TestLongAnswer
660.1  other networks of Docker                            TestDockerProxyContainers
660.2  containers apart                                    TestDockerProxyFirstProcess
666.3  start with an empty body                            examples/weaver/internal/docker/proxy:TestStart
670.1  certificates                                        examples/weaver/internal/docker/proxy:TestCertificates
680.1  host names by a pattern                             examples/weaver/internal/docker/proxy:TestCreate
680.2  host names from a label                             examples/weaver/internal/docker/proxy:TestCreate
680.3  both                                                examples/weaver/internal/docker/proxy:TestCreate
690.1  the default address                                 examples/weaver/internal/docker/proxy:TestDefaultAddress
690.2  a Unix socket elsewhere                             TestDockerProxyOptions
690.3  Docker on another socket                            examples/weaver/internal/docker/proxy:TestCreate
690.5  a TCP address                                       TestDockerProxyOptions
800.1  names of containers on the network                  TestDockerServices
810.1  names and addresses after a restart                 TestDockerNetwork
810.2  then another container                              TestDockerNetwork
820.1  own networks                                        TestDockerNetwork
`

// TestBehaviours checks that the tests in the table exist.
func TestBehaviours(t *testing.T) {
	labtest.Heavy(t)
	tests := map[string]string{} // source by package
	rows := 0
	for line := range strings.Lines(strings.TrimSpace(behaviours)) {
		rows++
		fields := strings.Fields(line)
		pkg, name, found := strings.Cut(fields[len(fields)-1], ":")
		if !found {
			pkg, name = "examples/weaver/internal/e2e", pkg
		}
		if tests[pkg] == "" {
			files, err := filepath.Glob(filepath.Join("../../../..", pkg, "*_test.go"))
			require.NoError(t, err)
			for _, file := range files {
				text, err := os.ReadFile(file)
				require.NoError(t, err)
				tests[pkg] += string(text)
			}
		}
		require.Regexp(t, regexp.MustCompile(`(?m)^func `+name+`\(t `), tests[pkg], line)
	}
	require.Greater(t, rows, 90)
}

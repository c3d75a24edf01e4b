package clustercheck

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

const (
	replication = api.CheckReplicationNetwork
	second      = api.CheckSecondNetwork
	ms          = time.Millisecond
)

// site returns the measurements of healthy nodes with SSDs and two networks of 10 Gbit/s.
func site(nodes int) *Measurements {
	m := &Measurements{Volume: &Volume{Speed: &api.WriteSpeed{Commit: 2 * ms, BytesPerSecond: 400e6}}}
	for i := 1; i <= nodes; i++ {
		first, alt := fmt.Sprint("10.0.1.", i), fmt.Sprint("10.0.2.", i)
		m.Nodes = append(m.Nodes, Node{Name: fmt.Sprint("n", i), Storage: true, Host: true, HandoverPause: 50 * ms,
			Disk: &api.DiskMeasurement{Speed: &api.WriteSpeed{Commit: ms, BytesPerSecond: 450e6}},
			Setup: api.NodeSetup{Addresses: map[string]string{"replication": first, "first": first, "second": alt},
				Interfaces: []api.NodeInterface{{Name: "eth0", Address: first + "/24", MTU: 9000, Speed: 10000},
					{Name: "eth1", Address: alt + "/24", MTU: 1500, Speed: 10000}}}})
	}
	for _, network := range Networks {
		m.Links = append(m.Links, ring(m, network)...)
	}
	for _, network := range Networks {
		setLinks(m, network, "", api.LinkMeasurement{RoundTrip: ms / 10, BytesPerSecond: 1100e6})
	}
	return m
}

// setLinks sets the links of a node on a network, or all of them if node is empty.
func setLinks(m *Measurements, network api.CheckNetwork, node string, to api.LinkMeasurement) {
	for i, l := range m.Links {
		if l.Network == network && (node == "" || l.touches(node)) {
			m.Links[i].LinkMeasurement = to
		}
	}
}

func rate(bytes int64) api.LinkMeasurement {
	return api.LinkMeasurement{RoundTrip: ms / 10, BytesPerSecond: bytes}
}

func eachNode(m *Measurements, change func(*Node)) {
	for i := range m.Nodes {
		change(&m.Nodes[i])
	}
}

// disturb gives the scratch volume every symptom that a faulty part can cause.
func disturb(m *Measurements) {
	m.Volume.Speed.Commit, m.Volume.Error = 20*time.Second, "with replicas on n1: timeout"
	m.Nodes[0].HandoverPause, m.Nodes[1].HandoverError = time.Minute, "refused"
}

func TestEachFaultIsNamedAlone(t *testing.T) {
	hardDisk := api.WriteSpeed{Commit: 33 * ms, BytesPerSecond: 70e6}
	for _, c := range []struct {
		name  string
		nodes int
		plant func(m *Measurements)
		want  string
		limit string // of the throughput
	}{
		{"healthy", 3, func(*Measurements) {}, "", "disk n1"},
		{"one node", 1, func(*Measurements) {}, "", "disk n1"},
		{"hard disks and 1 Gbit/s", 3, func(m *Measurements) {
			eachNode(m, func(n *Node) { n.Disk.Speed = &hardDisk })
			setLinks(m, replication, "", rate(105e6))
			setLinks(m, second, "", rate(105e6))
			m.Volume.Speed = &api.WriteSpeed{Commit: 70 * ms, BytesPerSecond: 45e6}
		}, "", "link n1,n2"},
		{"a hard disk among SSDs", 3, func(m *Measurements) { m.Nodes[1].Disk.Speed = &hardDisk }, "", "disk n2"},
		{"a port of 1 Gbit/s", 3, func(m *Measurements) { setLinks(m, replication, "n3", rate(105e6)) }, "", "link n2,n3"},
		{"a slow fallback", 3, func(m *Measurements) { setLinks(m, second, "", rate(11e6)) }, "", ""},
		{"a slow client", 3, func(m *Measurements) { m.Volume.Speed.BytesPerSecond = 100e6 }, "", "other "},
		{"distant nodes", 3, func(m *Measurements) {
			eachNode(m, func(n *Node) { n.Setup.Distant = true })
			setLinks(m, replication, "n3", rate(5e6))
		}, "", ""},

		{"slow disk", 3, func(m *Measurements) { m.Nodes[2].Disk.Speed.BytesPerSecond = 12e6; disturb(m) }, "disk.slow n3", "disk n3"},
		{"slow flushes", 3, func(m *Measurements) { m.Nodes[2].Disk.Speed.Commit = 90 * ms }, "disk.slow n3", ""},
		{"the only disk is slow", 1, func(m *Measurements) { m.Nodes[0].Disk.Speed.BytesPerSecond = 3e6 }, "disk.slow n1", ""},
		{"unmounted disk", 3, func(m *Measurements) {
			m.Nodes[2].Disk = &api.DiskMeasurement{Unmounted: true, SystemDisk: true}
			disturb(m)
		}, "disk.unmounted n3", ""},
		{"hung disk", 3, func(m *Measurements) {
			m.Nodes[2].Disk, m.Nodes[2].Setup.WorkerError = &api.DiskMeasurement{Error: "timeout"}, "timeout"
		}, "disk.failed n3", ""},
		{"full disk", 3, func(m *Measurements) { m.Nodes[2].Disk = &api.DiskMeasurement{Full: true} }, "disk.full n3", ""},
		{"root filesystem", 3, func(m *Measurements) { eachNode(m, func(n *Node) { n.Disk.SystemDisk = true }) }, "disk.system n1,n2,n3", ""},
		{"accepted root filesystem", 3, func(m *Measurements) { m.Nodes[0].Disk.SystemDisk, m.SystemDiskAccepted = true, true }, "", ""},

		{"slow port", 3, func(m *Measurements) { setLinks(m, replication, "n3", rate(11e6)); disturb(m) }, "link.slow n3", "link n2,n3"},
		{"slow port of 16", 16, func(m *Measurements) { setLinks(m, replication, "n9", rate(30e6)) }, "link.slow n9", ""},
		{"slow port on the second network", 3, func(m *Measurements) { setLinks(m, second, "n1", rate(11e6)) }, "link.slow n1", ""},
		{"one slow direction", 3, func(m *Measurements) { m.Links[0].BytesPerSecond = 11e6 }, "link.slow n1,n2", ""},
		{"100 Mbit/s", 3, func(m *Measurements) {
			setLinks(m, replication, "", rate(11e6))
			setLinks(m, second, "", rate(11e6))
		}, "link.slow n1,n2,n3", ""},
		{"dead switch", 3, func(m *Measurements) { setLinks(m, second, "", api.LinkMeasurement{Error: "timeout"}) }, "link.failed n1,n2,n3", ""},
		{"small MTU on a switch port", 3, func(m *Measurements) {
			setLinks(m, replication, "n2", api.LinkMeasurement{Error: "timeout"})
			for i, l := range m.Links {
				m.Links[i].DropsLargePackets = l.Network == replication && l.To == "n2"
			}
			disturb(m)
		}, "link.mtu n2", ""},
		{"small MTU on an interface", 3, func(m *Measurements) {
			m.Nodes[0].Setup.Interfaces[0].MTU = 1500
			setLinks(m, replication, "n1", api.LinkMeasurement{DropsLargePackets: true})
		}, "link.mtu n1", ""},
		{"the second network is faster", 3, func(m *Measurements) { setLinks(m, replication, "", rate(11e6)) }, "network.slower n1,n2,n3", ""},
		{"an unused network is faster", 2, func(m *Measurements) {
			eachNode(m, func(n *Node) { n.Setup.Interfaces[0].Speed = 1000 })
		}, "network.slower n1,n2", ""},
		{"separate networks with one address", 2, func(m *Measurements) {
			eachNode(m, func(n *Node) { n.Setup.Interfaces[0].Speed, n.Setup.Interfaces[1].Address = 1000, "172.17.0.1/16" })
		}, "", ""},

		{"dead node", 3, func(m *Measurements) {
			m.Nodes[2].NoResponse, m.Fence = "its state is fenced", []api.FenceDeviceStatus{{Device: "pdu", Node: "n3", Off: true}}
			setLinks(m, replication, "n3", api.LinkMeasurement{Error: "timeout"})
			disturb(m)
		}, "node.down n3", ""},
		{"hung worker", 3, func(m *Measurements) { m.Nodes[2].Setup.WorkerError = "timeout" }, "node.worker-down n3", ""},
		{"missing software", 3, func(m *Measurements) {
			m.Nodes[0].Setup.MissingPackages, m.Nodes[1].Setup.MissingModules = []string{"samba"}, []string{"gfs2"}
			m.Nodes[2].Setup.MissingModules = []string{"gfs2"}
		}, "node.missing-packages n1; node.missing-modules n2,n3", ""},
		{"refusing fence device", 3, func(m *Measurements) {
			m.Fence = []api.FenceDeviceStatus{{Device: "bmc", Node: "n1"}, {Device: "old", Node: "n1", Skipped: "no status"},
				{Device: "pdu", Node: "n1", Error: "denied"}, {Device: "pdu", Node: "n2", Error: "denied"}}
		}, "fence.failed n1,n2", ""},
		{"a device that only its victim may use", 3, func(m *Measurements) {
			m.Fence = []api.FenceDeviceStatus{{Device: "bmc", Node: "n3", Error: "no other member may use the device"}}
		}, "fence.failed n3", ""},
		{"all nodes drained", 3, func(m *Measurements) {
			eachNode(m, func(n *Node) { n.Drained = true })
			m.Volume = nil
		}, "volume.failed ", ""},
		{"wrong plug", 3, func(m *Measurements) { m.Fence = []api.FenceDeviceStatus{{Device: "pdu", Node: "n3", Off: true}} }, "fence.wrong-plug n3", ""},

		{"symptoms without a cause", 3, disturb, "volume.failed ; volume.slow ; handover.slow n1; handover.failed n2", ""},
		{"nothing excuses a lost write", 3, func(m *Measurements) {
			m.Nodes[2].NoResponse, m.Volume.LostWrites = "timeout", 1
		}, "node.down n3; volume.lost-writes ", ""},
	} {
		m := site(c.nodes)
		c.plant(m)
		v := Judge(m)
		var got []string
		for _, f := range v.Findings {
			got = append(got, string(f.Code)+" "+strings.Join(f.Nodes, ","))
			if f.What == "" || f.Remedy == "" || strings.Contains(f.What, "%!") {
				t.Errorf("%s: incomplete finding %+v", c.name, f)
			}
		}
		if strings.Join(got, "; ") != c.want {
			t.Errorf("%s: got %+v, want %q", c.name, v.Findings, c.want)
		}
		if l := v.Limits[0]; c.limit != "" && l.Part+" "+strings.Join(l.Nodes, ",") != c.limit {
			t.Errorf("%s: the limit is %+v, want %q", c.name, l, c.limit)
		}
	}
}

func TestTheStepsAreBoundedAndCoverEveryNode(t *testing.T) {
	for nodes := 2; nodes <= 16; nodes++ {
		m, rounds := site(nodes), 0
		links := ring(m, replication)
		if len(endsOf(links)) != nodes || len(ring(m, api.CheckFirstNetwork)) > 0 {
			t.Errorf("%d nodes: the links are %v", nodes, m.Links)
		}
		for ; len(links) > 0; rounds++ {
			var round []Link
			if round, links = nextRound(links); len(endsOf(round)) != 2*len(round) {
				t.Errorf("%d nodes: a node has two streams in %v", nodes, round)
			}
		}
		groups := replicaGroups(eligibleNodes(m))
		covered := slices.Compact(slices.Sorted(slices.Values(slices.Concat(groups...))))
		if rounds > 6 || len(covered) != nodes || len(groups[len(groups)-1]) != min(nodes, maxReplicas) {
			t.Errorf("%d nodes: %d rounds, and the volumes %v", nodes, rounds, groups)
		}
	}
}

func TestScratchVolumesAvoidFaultyAndDrainedNodes(t *testing.T) {
	m := site(5)
	m.Nodes[0].Drained, m.Nodes[1].Disk.Speed.BytesPerSecond, m.Nodes[2].Disk.SystemDisk = true, 1e6, true
	setLinks(m, replication, "n4", rate(1e6))
	if got := eligibleNodes(m); !slices.Equal(got, []string{"n3", "n5"}) {
		t.Errorf("got %v", got)
	}
}

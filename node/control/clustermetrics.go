package control

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/version"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/feature/capacity"
)

// Every node exports these metrics about itself, with or without quorum.
var (
	descNodeInfo = metricDesc("blockhouse_node_info", "Always 1. The labels identify this node.",
		"cluster_name", "node", "version")
	descQuorate = metricDesc("blockhouse_quorate",
		"1 if this node knows the leader and holds a lease, which requires quorum, otherwise 0.")
	descActiveNodes = metricDesc("blockhouse_active_nodes",
		"Members that have not been evicted or shut down. Missing while this node is not quorate.")
	descCertificateExpiry = metricDesc("blockhouse_node_certificate_expiry_timestamp_seconds",
		"Time at which the certificate of this node expires.", "node")
	descDiskSize = metricDesc("blockhouse_disk_size_bytes", "Usable size of the filesystem.", "node", "disk")
	descDiskUsed = metricDesc("blockhouse_disk_used_bytes",
		"Space in use on the filesystem, without deleted volumes.", "node", "disk")
	descDiskReclaimable = metricDesc("blockhouse_disk_reclaimable_bytes",
		"Space of deleted volumes, which is freed when it is needed.", "node", "disk")
	descDiskFree        = metricDesc("blockhouse_disk_free_bytes", "Free space on the filesystem.", "node", "disk")
	descDiskProvisioned = metricDesc("blockhouse_disk_provisioned_bytes",
		"Total size of the replicas on the filesystem.", "node", "disk")
)

// Only the leader exports these metrics, because no other node knows the present state.
var (
	descHealth       = metricDesc("blockhouse_cluster_health", "1 for the present health of the cluster.", "health")
	descVoters       = metricDesc("blockhouse_quorum_voters", "Number of voters.")
	descVotersOnline = metricDesc("blockhouse_quorum_voters_online", "Number of voters whose vote counts now.")
	descVotesNeeded  = metricDesc("blockhouse_quorum_votes_needed", "Number of votes that make a majority.")
	descTolerated    = metricDesc("blockhouse_quorum_tolerated_failures", "Number of further voters that may fail.")
	descNodeState    = metricDesc("blockhouse_node_state", "1 for the present state of the node.", "node", "state")
	descVolumeHealth = metricDesc("blockhouse_volume_health", "1 for the present health of the volume.", "volume", "health")
	descVolumeSize   = metricDesc("blockhouse_volume_size_bytes", "Size of the volume.", "volume")
	descReplicas     = metricDesc("blockhouse_volume_replicas", "Number of replicas of the volume.", "volume")
	descReplicasSync = metricDesc("blockhouse_volume_replicas_in_sync", "Number of in-sync replicas of the volume.", "volume")
	descCloneLeft    = metricDesc("blockhouse_volume_clone_remaining_bytes",
		"Bytes that the slowest replica of a clone has yet to copy, including holes.", "volume")
	descFencePending  = metricDesc("blockhouse_fence_pending_seconds", "Time since the unfenced node was evicted.", "node")
	descCredentialEnd = metricDesc("blockhouse_credential_expiry_timestamp_seconds",
		"Time at which the credential expires.", "id", "kind", "name")
	descProblems = metricDesc("blockhouse_problems",
		"Entries of clusteradm status that are not acknowledged.", "code", "kind", "name", "severity")
	descAcknowledged = metricDesc("blockhouse_problems_acknowledged",
		"Entries of clusteradm status that are acknowledged.", "code", "kind", "name", "severity")
)

var (
	healthValues = []api.Health{api.HealthOK, api.HealthDegraded, api.HealthFaulted}
	nodeStates   = []api.NodeState{api.NodeOnline, api.NodeSuspect, api.NodeLost, api.NodeFenced, api.NodeJoining,
		api.NodeLeaving, api.NodeLeft}
	// leaderlessProblems are the problems that a node can establish without a leader. Its other
	// problems come from a state that may be out of date.
	leaderlessProblems = []api.ProblemCode{api.ProblemClusterNoQuorum, api.ProblemClusterSplitBrain,
		api.ProblemClusterSuperseded, api.ProblemNodeRaftLogMissing}
)

// clusterMetrics exports the health and the capacity of the cluster. A scrape reads only memory,
// except that the leader confirms its leadership with one round of heartbeats.
// docs/manual/metrics.md lists the metrics.
type clusterMetrics struct {
	member func() *member
}

// Describe implements prometheus.Collector.
func (clusterMetrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descNodeInfo, descQuorate, descActiveNodes, descCertificateExpiry, descDiskSize, descDiskUsed, descDiskReclaimable,
		descDiskFree, descDiskProvisioned, descHealth, descVoters, descVotersOnline, descVotesNeeded, descTolerated,
		descNodeState, descVolumeHealth, descVolumeSize, descReplicas, descReplicasSync, descFencePending, descCredentialEnd,
		descSnapshots, descSnapshotUsed, descSnapshotQuota, descSnapshotTime, descSnapshotHold, descRollback,
		descProblems, descAcknowledged, descCloneLeft,
	} {
		ch <- d
	}
}

// gauges sends the gauges of one scrape.
type gauges chan<- prometheus.Metric

func (g gauges) send(d *prometheus.Desc, value float64, labels ...string) {
	g <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
}

// Collect implements prometheus.Collector.
func (c clusterMetrics) Collect(ch chan<- prometheus.Metric) {
	g, m := gauges(ch), c.member()
	if m == nil {
		g.send(descQuorate, 0)
		return
	}
	g.localNode(m)

	ctx, cancel := context.WithTimeout(context.Background(), scrapeTimeout)
	defer cancel()
	leader, leads := m.leaderPeer()
	quorate := leader.Name != "" && m.leaseLeft() > 0 && !m.isSuspended()
	if leads || !quorate {
		s := m.status(ctx)
		quorate = quorate && !s.Stale
		// A new leader takes every node for suspect until that node has renewed its lease.
		settling := m.table.TimeAsLeader() < m.d.cfg.Times().TTL &&
			slices.ContainsFunc(s.Nodes, func(n api.Node) bool { return n.State == api.NodeSuspect })
		if s.Stale {
			g.problems(descProblems, slices.DeleteFunc(s.Problems, func(p api.Problem) bool {
				return !slices.Contains(leaderlessProblems, p.Code)
			}))
		} else if !settling {
			g.status(&s, m.d.clock.Wall())
			g.snapshots(m, s.Volumes, m.d.clock.Wall())
			for _, x := range m.access.RenewableCredentials() {
				g.send(descCredentialEnd, float64(x.Expires.Unix()), x.ID, string(x.Kind), x.Name)
			}
		}
	}

	g.send(descQuorate, boolValue(quorate))
	if quorate {
		active := 0.0
		m.cluster.Read(func(v machines.View) {
			for _, r := range v.Members.State().List() {
				active += boolValue(r.Active())
			}
		})
		g.send(descActiveNodes, active)
	}
}

// localNode sends the metrics that do not depend on other nodes.
func (g gauges) localNode(m *member) {
	id := m.identity()
	g.send(descNodeInfo, 1, id.Cluster, id.Node, version.String())
	g.send(descCertificateExpiry, float64(m.files.Leaf().NotAfter.Unix()), id.Node)
	report := m.meter.Report()
	for disk, u := range map[string]*api.DiskUsage{"volumes": report.Volumes, "data": report.Data} {
		if u != nil {
			g.send(descDiskSize, float64(u.Size), id.Node, disk)
			g.send(descDiskUsed, float64(u.Used), id.Node, disk)
			g.send(descDiskReclaimable, float64(u.Reclaimable), id.Node, disk)
			g.send(descDiskFree, float64(u.Free), id.Node, disk)
		}
	}
	if report.Volumes != nil && m.isCaughtUp() { // a node that starts without quorum knows no volumes
		var st *storage.State
		m.cluster.Read(func(v machines.View) { st = v.Storage.Shared() })
		g.send(descDiskProvisioned, float64(capacity.Provisioned(st)[id.Node].Bytes), id.Node, "volumes")
	}
}

// status sends the metrics of a status that the leader has confirmed.
func (g gauges) status(s *api.Status, now time.Time) {
	for _, h := range healthValues {
		g.send(descHealth, boolValue(s.Health == h), string(h))
	}
	g.send(descVoters, float64(len(s.Quorum.Voters)))
	g.send(descVotersOnline, float64(len(s.Quorum.Online)))
	g.send(descVotesNeeded, float64(s.Quorum.Needed))
	g.send(descTolerated, float64(s.Quorum.Survives))
	for i := range s.Nodes {
		for _, state := range nodeStates {
			g.send(descNodeState, boolValue(s.Nodes[i].State == state), s.Nodes[i].Name, string(state))
		}
	}
	for i := range s.Volumes {
		v := &s.Volumes[i]
		if v.Internal && v.Labels[api.LabelScratch] != "" { // alerts must not fire for a scratch volume
			continue
		}
		for _, h := range healthValues {
			g.send(descVolumeHealth, boolValue(v.Health == h), v.Name, string(h))
		}
		g.send(descVolumeSize, float64(v.Size), v.Name)
		g.send(descReplicas, float64(len(v.Replicas)), v.Name)
		g.send(descReplicasSync, float64(len(v.ISR)), v.Name)
		if c := v.Clone; c != nil && c.State == api.CloneCopying {
			g.send(descCloneLeft, float64(c.Size-c.Done), v.Name)
		}
	}
	pending := map[string]time.Duration{} // several incarnations of a node may be unfenced
	for _, f := range s.Fences {
		pending[f.Node] = max(pending[f.Node], now.Sub(f.Since))
	}
	for node, d := range pending {
		g.send(descFencePending, d.Seconds(), node)
	}
	g.problems(descProblems, slices.Concat(s.Problems, s.Advice))
	g.problems(descAcknowledged, s.Acknowledged)
}

// problems sends the number of problems for each set of labels. An object can have several problems
// with one code, and a duplicate series would fail the whole scrape.
func (g gauges) problems(d *prometheus.Desc, list []api.Problem) {
	counts := map[[4]string]float64{}
	for _, p := range list {
		severity := string(p.Severity)
		if p.Severity == api.HealthOK {
			severity = "advice"
		}
		counts[[4]string{string(p.Code), p.Kind, strings.ToValidUTF8(p.Name, "?"), severity}]++
	}
	for labels, n := range counts {
		g.send(d, n, labels[:]...)
	}
}

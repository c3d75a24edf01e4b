package clustercheck

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// A part is slow if it is slowFactor times slower than the best of its kind and also misses a modest figure, or if it
// misses a figure that any working hardware reaches. Hard disks and links of 1 Gbit/s reach both.
const (
	slowFactor = 4

	modestDiskRate   = 30e6 // bytes per second
	leastDiskRate    = 8e6
	modestDiskCommit = 60 * time.Millisecond
	worstDiskCommit  = 250 * time.Millisecond

	modestLinkRate = 50e6
	leastLinkRate  = 12.5e6 // all that 100 Mbit/s carries

	// commitAllowance is what a volume's commit may take beyond slowFactor times the cost of its disks and links.
	commitAllowance = 100 * time.Millisecond
	// worstPause is the longest acceptable pause of a handover.
	worstPause = 5 * time.Second
)

type judge struct {
	*Measurements
	Verdict
}

// Judge returns the findings for a set of measurements. It reports each fault once, at its cause: whatever goes wrong
// with the scratch volume is only a note if a node, a disk or a link is faulty.
func Judge(m *Measurements) Verdict {
	j := &judge{Measurements: m, Findings: []Finding{}}
	for i := range m.Nodes {
		j.judgeNode(&m.Nodes[i])
	}
	j.judgeSoftware()
	j.judgeSystemDisks()
	j.judgeLinks()
	j.judgeFenceDevices()
	j.judgeDrains()
	j.judgeVolume()
	if len(m.Uses) > 0 && !slices.ContainsFunc(m.Nodes, func(n Node) bool { return n.Host }) {
		j.note("no node has the host role, so no packages or modules were checked")
	}
	if m.Problems > 0 {
		j.note("the cluster was not healthy when the check began; see clusteradm status")
	}
	j.Limits = limits(m, slices.ContainsFunc(j.Findings, Finding.disturbsVolumes))
	return j.Verdict
}

func (j *judge) add(code Code, nodes []string, remedy, format string, a ...any) {
	j.Findings = append(j.Findings, Finding{Code: code, Nodes: nodes, What: fmt.Sprintf(format, a...), Remedy: remedy})
}

func (j *judge) note(format string, a ...any) { j.Notes = append(j.Notes, fmt.Sprintf(format, a...)) }

// disturbsVolumes reports whether the fault can make a volume slow or make it fail.
func (f Finding) disturbsVolumes() bool {
	return slices.Contains([]Code{NodeDown, WorkerDown, DiskUnmounted, DiskFailed, DiskFull, DiskSlow, LinkMTU, LinkFailed, LinkSlow}, f.Code)
}

func (j *judge) judgeNode(n *Node) {
	at, setup := []string{n.Name}, &n.Setup
	if n.NoResponse != "" {
		j.add(NodeDown, at, "start the node, or read its log with journalctl -u clusterd; then repeat the check",
			"%s could not be checked: %s", n.Name, n.NoResponse)
		return
	}
	// A worker may hang because its disk does.
	if diskWorks := j.judgeDisk(n); diskWorks && setup.WorkerError != "" {
		j.add(WorkerDown, at, advice.Run("node show %s", n.Name)+"; after an upgrade, also clusteradm upgrade restart-workers",
			"the storage worker of %s does not respond: %s", n.Name, setup.WorkerError)
	}
	if n.Drained && n.Storage {
		j.note("%s is drained, so no scratch volume was tested on it", n.Name)
	}
}

// judgeDisk reports whether the node's disk works, even if it is slow or full.
func (j *judge) judgeDisk(n *Node) (works bool) {
	switch d, at := n.Disk, []string{n.Name}; {
	case d == nil:
	case d.Unmounted:
		j.add(DiskUnmounted, at, "mount the disk, and check its line in /etc/fstab", "the data disk of %s is not mounted at %s", n.Name, d.Path)
		return false
	case d.Error != "":
		j.add(DiskFailed, at, "look for errors of the disk with dmesg and smartctl, on "+n.Name,
			"the data disk of %s (%s) failed the test: %s", n.Name, d.Path, d.Error)
		return false
	case d.Full:
		j.add(DiskFull, at, "free up or add space; see clusteradm node capacity",
			"the data disk of %s (%s) has too little free space for the test", n.Name, d.Path)
	case j.diskSlowness(n) != "":
		j.add(DiskSlow, at, "check the health, the controller's cache and the other load of that disk, or replace it",
			"the data disk of %s (%s) is slow: %s", n.Name, d.Path, j.diskSlowness(n))
	}
	return true
}

// diskSlowness describes how the disk of a node is slow, or returns "".
func (m *Measurements) diskSlowness(n *Node) string {
	own := n.speed()
	if own == nil {
		return ""
	}
	rate, commit := own.BytesPerSecond, own.Commit // the best of all nodes
	for i := range m.Nodes {
		if s := m.Nodes[i].speed(); s != nil {
			rate, commit = max(rate, s.BytesPerSecond), min(commit, s.Commit)
		}
	}
	switch {
	case own.Commit > modestDiskCommit && own.Commit > slowFactor*commit:
		return fmt.Sprintf("a commit takes %s, and %s on the fastest node", Latency(own.Commit), Latency(commit))
	case own.BytesPerSecond < modestDiskRate && own.BytesPerSecond*slowFactor < rate:
		return fmt.Sprintf("it writes %s, and the fastest node's disk %s", Rate(own.BytesPerSecond), Rate(rate))
	case own.Commit > worstDiskCommit:
		return "a commit takes " + Latency(own.Commit)
	case own.BytesPerSecond < leastDiskRate:
		return "it writes " + Rate(own.BytesPerSecond)
	}
	return ""
}

// judgeSoftware reports the nodes that are missing the same software together.
func (j *judge) judgeSoftware() {
	installs, modules := map[string][]string{}, map[string][]string{}
	for _, n := range j.Nodes {
		if len(n.Setup.MissingPackages) > 0 {
			installs[n.Setup.Install] = append(installs[n.Setup.Install], n.Name)
		}
		if missing := list(n.Setup.MissingModules); missing != "" {
			modules[missing] = append(modules[missing], n.Name)
		}
	}
	for _, command := range slices.Sorted(maps.Keys(installs)) {
		nodes := installs[command]
		j.add(MissingPackages, nodes, command+", on "+list(nodes), "packages are missing on %s: %s", list(nodes),
			list(j.node(nodes[0]).Setup.MissingPackages))
	}
	for _, missing := range slices.Sorted(maps.Keys(modules)) {
		j.add(MissingModules, modules[missing], "boot a kernel that has these modules, such as the distribution's standard kernel",
			"kernel modules are missing on %s: %s", list(modules[missing]), missing)
	}
}

func (j *judge) judgeSystemDisks() {
	var names []string
	for _, n := range j.Nodes {
		if n.Disk != nil && n.Disk.SystemDisk && !n.Disk.Unmounted {
			names = append(names, n.Name)
		}
	}
	switch {
	case len(names) == 0:
	case j.SystemDiskAccepted:
		j.note("replicas go to the root filesystem of %s, which an operator has acknowledged", list(names))
	default:
		j.add(SystemDisk, names, `mount a data disk (see "Add a data disk" in the manual's data-disks.md), or acknowledge the `+
			"advice of clusteradm status if you intend this", "replicas go to the root filesystem of %s", list(names))
	}
}

// judgeFenceDevices reports each device once, however many nodes use it.
func (j *judge) judgeFenceDevices() {
	once := func(code Code, s api.FenceDeviceStatus, remedy, what string) {
		if i := slices.IndexFunc(j.Findings, func(f Finding) bool { return f.Code == code && f.Device == s.Device }); i >= 0 {
			j.Findings[i].Nodes = slices.Compact(append(j.Findings[i].Nodes, s.Node))
			return
		}
		j.Findings = append(j.Findings, Finding{Code: code, Nodes: []string{s.Node}, Device: s.Device, What: what, Remedy: remedy})
	}
	for _, s := range j.Fence {
		runs := slices.ContainsFunc(j.Nodes, func(n Node) bool { return n.Name == s.Node && n.NoResponse == "" })
		switch note := "the fence device " + s.Device + " was not queried for every node: " + s.Skipped; {
		case s.Error != "" && s.By == "":
			once(FenceFailed, s, "name other nodes in --from with clusteradm fence device add --replace",
				fmt.Sprintf("the fence device %s cannot fence %s: %s", s.Device, s.Node, s.Error))
		case s.Error != "":
			once(FenceFailed, s, "correct the device's address or password with clusteradm fence device add --replace",
				fmt.Sprintf("the fence device %s did not report the status of %s to %s: %s", s.Device, s.Node, s.By, s.Error))
		case s.Off && runs:
			once(FenceWrongPlug, s, "correct the device's address, or the plug with clusteradm fence method set",
				fmt.Sprintf("the fence device %s reports that %s is off although it runs, so it would not stop that node", s.Device, s.Node))
		case s.Skipped != "" && !slices.Contains(j.Notes, note):
			j.Notes = append(j.Notes, note)
		}
	}
}

// judgeDrains keeps a check from passing if it could not test any volume.
func (j *judge) judgeDrains() {
	storage := slices.DeleteFunc(slices.Clone(j.Nodes), func(n Node) bool { return !n.Storage })
	if j.Volume == nil && len(storage) > 0 && !slices.ContainsFunc(storage, func(n Node) bool { return !n.Drained }) {
		j.add(VolumeFailed, nil, "run clusteradm node undrain NODE, and repeat the check",
			"no scratch volume was tested, because all storage nodes are drained")
	}
}

func (j *judge) judgeVolume() {
	v := j.Volume
	if v == nil {
		return
	}
	if v.LostWrites > 0 {
		j.add(VolumeLostData, nil, "do not use this cluster; run clusteradm support-bundle, and report the fault",
			"%d flushed writes to the scratch volume did not read back", v.LostWrites)
	}
	report := j.add
	if slices.ContainsFunc(j.Findings, Finding.disturbsVolumes) {
		report = func(_ Code, _ []string, _, format string, a ...any) {
			j.note("probably because of another finding, "+format, a...)
		}
	}
	if v.Error != "" {
		report(VolumeFailed, nil, cmp.Or(v.Remedy, "run the check on a node, open the iSCSI port between the nodes, and see clusteradm status"),
			"the scratch volume failed %s", v.Error)
	}
	if parts := j.slowestCommit().Commit + j.longestRoundTrip().RoundTrip; v.Speed != nil && v.Speed.Commit > slowFactor*parts+commitAllowance {
		report(VolumeSlow, nil, "run the check on a node, and check the processor load of the nodes",
			"a commit on the scratch volume takes %s, but its disks and links need only %s", Latency(v.Speed.Commit), Latency(parts))
	}
	for _, n := range j.Nodes {
		remedy := "check that hosts reach the iSCSI port of " + n.Name + ", and read its log with journalctl -u clusterd"
		if n.HandoverError != "" && !n.Drained { // a drain during the check refuses the handover
			report(HandoverFailed, []string{n.Name}, remedy, "the handover to %s failed: %s", n.Name, n.HandoverError)
		} else if n.HandoverPause > worstPause {
			report(HandoverSlow, []string{n.Name}, remedy, "the handover to %s paused I/O for %s", n.Name, Latency(n.HandoverPause))
		}
	}
}

func list(words []string) string { return strings.Join(words, ", ") }

// Rate formats bytes per second in decimal megabytes, as the data sheets of disks do.
func Rate(bytes int64) string {
	if bytes < 10e6 {
		return fmt.Sprintf("%.1f MB/s", float64(bytes)/1e6)
	}
	return fmt.Sprintf("%.0f MB/s", float64(bytes)/1e6)
}

// Latency formats a time in milliseconds.
func Latency(d time.Duration) string {
	if d < 10*time.Millisecond {
		return fmt.Sprintf("%.2f ms", d.Seconds()*1e3)
	}
	return fmt.Sprintf("%.0f ms", d.Seconds()*1e3)
}

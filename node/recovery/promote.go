package recovery

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Command returns the command that continues a volume from a source, such as the name of a node.
func Command(volume, source string) string {
	return advice.Run("volume recover %s --from %s", volume, source)
}

// ListCommand returns the command that lists the sources of a volume.
func ListCommand(volume string) string { return advice.Run("volume recover %s", volume) }

// MayPromote returns an error unless an operator may continue the volume with the replica on node. The operator can
// discard the data of a running replica only by naming its node in givenUp. The state machine checks that no other
// replica can still serve.
func (a Assessment) MayPromote(node string, givenUp []string) error {
	if err := a.MayContinue(node, givenUp); err != nil {
		return err
	}
	return a.refuseOlder(node, givenUp)
}

// MayContinue is the part of MayPromote that also applies if the volume continues with all waiting replicas. It
// refuses a replica whose initial sync has not finished, and waits for an in-sync replica that is being opened.
func (a Assessment) MayContinue(node string, givenUp []string) error {
	name := a.volume.Name
	if a.Data(node).Freshness == Unfilled {
		return api.Errorf(api.CodeRefused, ListCommand(name),
			"force-promote volume %s: the replica on %s never completed its initial sync, so hosts would read zeros. "+
				"Choose another replica, or a spare copy", name, node)
	}
	for _, n := range a.config.ISR {
		if n != node && a.evidence(n).Online && !a.Data(n).Reported && !slices.Contains(givenUp, n) {
			return api.Errorf(api.CodeRefused, advice.Run("volume status %s", name),
				"force-promote volume %s: %s is running but has not reported the state of its replica yet, which may be newer. "+
					"Wait for the report, or add %s to discard any writes that only that replica has",
				name, n, "--give-up "+advice.Quote(n))
		}
	}
	return nil
}

func (a Assessment) refuseOlder(node string, givenUp []string) error {
	for _, n := range a.config.ISR {
		if r := a.evidence(n).Report; n != node && isOpen(r) && r.Replica.Role != core.Suspended {
			return nil // that replica may serve, so the state machine refuses and gives advice
		}
	}
	name, mine := a.volume.Name, a.Data(node)
	look := advice.Run("volume status %s", name)
	if mine.DiskFailing {
		return api.Errorf(api.CodeRefused, look,
			"force-promote volume %s: the disk of the replica on %s is failing. First %s; "+
				"a complete replica then resumes service automatically",
			name, node, mine.RepairAdvice(node))
	}
	_, running := a.Newer(node)
	running = slices.DeleteFunc(running, func(n string) bool { return slices.Contains(givenUp, n) })
	if len(running) == 0 {
		return nil
	}
	next := Command(name, running[0])
	if a.Data(running[0]).DiskFailing {
		next = look // status shows what to repair
	}
	return api.Errorf(api.CodeRefused, next,
		"force-promote volume %s: the replica on %s is newer than the replica on %s, which is missing %s. "+
			"Add --give-up %s to discard the writes that only the newer replica has",
		name, strings.Join(running, " and "), node, mine, strings.Join(running, ","))
}

// HasFlushedWrites reports whether the replica on node is known to have every write that a host has flushed.
func (a Assessment) HasFlushedWrites(node string) bool {
	// After a restore or a forced quorum, the record may list an outdated replica as in sync.
	_, partial := a.volume.PartialRollbacks[node]
	return !partial && !a.volume.Unproven() && !a.config.RolledBack() && a.config.InSync(node) && a.isIntact(node)
}

// IsOutdated reports whether the replica on node is out of sync, or reports that its disk was rolled back
// or that its metadata is lost. Every replica of an unproven volume reports that, even with unchanged data.
func (a Assessment) IsOutdated(node string) bool {
	r := a.evidence(node).Report
	return !a.config.InSync(node) || !a.volume.Unproven() && isOpen(r) && r.Replica.Blank
}

// WithoutLost returns the configuration in which the waiting replicas continue without the in-sync replicas on the
// nodes in lost. They determine among themselves which has the newest data (SAFETY §1.29). The primary stays if it
// is waiting, and is otherwise the waiting replica on node.
func (a Assessment) WithoutLost(node string, lost []string) replica.Config {
	if slices.Contains(a.States().Waiting, a.config.Primary) {
		node = a.config.Primary
	}
	return replica.GiveUp(a.config, node, func(n string) bool { return slices.Contains(lost, n) })
}

// AfterPowerCut returns the configuration in which the volume continues without an operator, and reports whether
// there is one. A confirmed reset shows that the absent replicas have lost their caches too, and the waiting
// replicas have every flushed write (SAFETY §1.20).
func (a Assessment) AfterPowerCut() (replica.Config, bool) {
	x := a.States()
	notReset := func(n string) bool { return !a.evidence(n).Reset }
	otherFault := func(n string) bool { return !a.isIntact(n) || !a.evidence(n).Report.Replica.Suspect }
	if a.volume.Unproven() || len(x.Waiting) == 0 || len(x.Dead) == 0 || len(x.Waiting)+len(x.Dead) < len(a.config.ISR) ||
		slices.ContainsFunc(x.Dead, notReset) || slices.ContainsFunc(x.Waiting, otherFault) {
		return replica.Config{}, false
	}
	return a.WithoutLost(x.Waiting[0], x.Dead), true
}

// AwaitsReset returns the absent nodes whose reset must still be confirmed before AfterPowerCut lets the volume
// continue. It reports false if no confirmation would have that effect.
func (a Assessment) AwaitsReset() (nodes []string, continues bool) {
	confirmed := func(node string) Node {
		e := a.evidence(node)
		e.Dead, e.Reset = e.Dead || !e.Online, !e.Online
		return e
	}
	_, continues = Assess(a.volume, confirmed).AfterPowerCut()
	return slices.DeleteFunc(slices.Clone(a.config.ISR), func(n string) bool { return a.evidence(n).Online || a.evidence(n).Reset }), continues
}

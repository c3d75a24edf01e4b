package gray

import (
	"fmt"
	"slices"
	"testing"
)

// shape is the kind of cluster.
type shape string

const (
	three shape = "three" // three nodes
	pair  shape = "pair"  // two nodes and an arbiter
)

// mode is the way in which a part fails.
type mode string

const (
	dead     mode = "dead"
	oneWay   mode = "one-way"
	lossy    mode = "lossy"
	small    mode = "small-packets"
	slow     mode = "slow"
	flapping mode = "flapping"
)

// role selects the node whose part fails.
type role string

const (
	primary       role = "primary"   // the volume's primary, which is not the leader
	secondary     role = "secondary" // neither the primary nor the leader
	leader        role = "leader"    // the Raft leader, which is a secondary
	leaderPrimary role = "leader-and-primary"
	noNode        role = "cluster" // the part belongs to no node
)

// kind is a class of parts.
type kind string

const (
	link    kind = "link"
	network kind = "switch"
	port    kind = "port"
	process kind = "process"
	disk    kind = "disk"
)

// part is something that can fail.
type part struct {
	kind kind
	name string
	// number is the number of the network for a link or a switch, and the port number for a port.
	number int
}

const (
	arbiterName = "arbiter"
	controlName = "control"
	volumesDisk = "volumes"
	dataDisk    = "data-dir"
)

var parts = []part{
	{link, "first", 1}, {link, "second", 2}, {network, "first", 1}, {network, "second", 2},
	{port, "api", 7420}, {port, "raft", 7421}, {port, "gossip", 7422}, {port, arbiterName, 7423},
	{port, "replication", 7424}, {port, "locks", 7425}, {port, "iscsi", 3260},
	{process, controlName, 0}, {process, "storage", 0}, {process, "locks", 0}, {process, arbiterName, 0},
	{disk, volumesDisk, 0}, {disk, dataDisk, 0},
}

func (p part) String() string { return p.name + "-" + string(p.kind) }

func (p part) modes() []mode {
	if p.kind == process || p.kind == disk {
		return []mode{dead, slow, flapping}
	}
	return []mode{dead, oneWay, lossy, small, slow, flapping}
}

func (p part) roles() []role {
	if p.kind == network || p.name == arbiterName {
		return []role{noNode}
	}
	return []role{primary, secondary, leader, leaderPrimary}
}

func (p part) shapes() []shape {
	if p.name == arbiterName {
		return []shape{pair}
	}
	return []shape{three, pair}
}

// cell is one fault of the matrix.
type cell struct {
	shape shape
	part  part
	mode  mode
	role  role
}

func (c cell) String() string { return fmt.Sprintf("%s,%s,%s,%s", c.shape, c.part, c.mode, c.role) }

// pairs returns every combination of two of the cell's four choices.
func (c cell) pairs() (out []string) {
	choices := []string{string(c.shape), c.part.String(), string(c.mode), string(c.role)}
	for i, a := range choices {
		for _, b := range choices[i+1:] {
			out = append(out, a+" "+b)
		}
	}
	return out
}

// validCells returns every combination of choices that applies.
func validCells() (out []cell) {
	for _, p := range parts {
		for _, m := range p.modes() {
			for _, r := range p.roles() {
				for _, s := range p.shapes() {
					out = append(out, cell{s, p, m, r})
				}
			}
		}
	}
	return out
}

// hardCells holds the combinations of more than two choices that have revealed faults or long pauses.
var hardCells = []cell{
	{three, part{port, "raft", 7421}, oneWay, leaderPrimary},
	{three, part{port, "raft", 7421}, flapping, leader},
	{pair, part{port, "raft", 7421}, dead, leader},
	{three, part{port, "iscsi", 3260}, dead, primary},
	{pair, part{port, "iscsi", 3260}, oneWay, primary},
	{three, part{port, "iscsi", 3260}, small, primary},
	{three, part{port, "api", 7420}, dead, leader},
	{three, part{disk, dataDisk, 0}, slow, leaderPrimary},
	{pair, part{disk, dataDisk, 0}, slow, leader},
	{pair, part{disk, dataDisk, 0}, dead, leader},
}

// matrix returns cells that together contain every valid pair of choices. It starts with hardCells, and then
// repeatedly takes the cell with the most new pairs, and among those the cell whose pairs have been used least.
func matrix() (out []cell) {
	all, used := validCells(), map[string]int{}
	take := func(c cell) {
		out = append(out, c)
		for _, p := range c.pairs() {
			used[p]++
		}
	}
	for _, c := range hardCells {
		take(c)
	}
	for {
		var best cell
		mostNew, leastUsed := 0, 0
		for _, c := range all {
			fresh, uses := 0, 0
			for _, p := range c.pairs() {
				uses += used[p]
				if used[p] == 0 {
					fresh++
				}
			}
			if fresh > mostNew || fresh == mostNew && uses < leastUsed {
				best, mostNew, leastUsed = c, fresh, uses
			}
		}
		if mostNew == 0 {
			return out
		}
		take(best)
	}
}

func TestMatrixCoversAllPairs(t *testing.T) {
	cells, valid := matrix(), validCells()
	if len(cells) < 60 {
		t.Errorf("the matrix has %d cells, want at least 60", len(cells))
	}
	projections := []func(cell) cell{
		func(c cell) cell { return cell{shape: c.shape, part: c.part} },
		func(c cell) cell { return cell{shape: c.shape, mode: c.mode} },
		func(c cell) cell { return cell{shape: c.shape, role: c.role} },
		func(c cell) cell { return cell{part: c.part, mode: c.mode} },
		func(c cell) cell { return cell{part: c.part, role: c.role} },
		func(c cell) cell { return cell{mode: c.mode, role: c.role} },
	}
	for _, want := range valid {
		for _, project := range projections {
			if !slices.ContainsFunc(cells, func(c cell) bool { return project(c) == project(want) }) {
				t.Fatalf("no cell has the choices %v", project(want))
			}
		}
	}
	for _, c := range slices.Concat(cells, sample) {
		if !slices.Contains(valid, c) {
			t.Errorf("cell %v is not valid", c)
		}
	}
	t.Logf("%d of %d valid cells: %v", len(cells), len(valid), cells)
}

package lab

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
	"github.com/blockhouse-san/blockhouse/test/rows"
)

// TestMariaDBPage runs docs/manual/mariadb.md as written, on the ordinary site.
// It then cuts the power of the machine that runs the database, and checks that an application can
// continue.
func TestMariaDBPage(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "blkid", "mariadbd", "mariadb")
	blocks, err := docrun.Read("../../docs/manual/mariadb.md")
	if err != nil {
		t.Fatal(err)
	}
	s := newSite(t, layout{nodes: 3, lease: longLease, dataDisks: true})
	ran := 0
	for _, block := range blocks {
		for _, line := range block.Commands {
			s.types(line)
			ran++
		}
	}
	if ran < 8 || ran > 15 {
		t.Errorf("the page has %d commands", ran)
	}

	r := rows.New(t, 2, s.lab.Net.Hub().Command("mariadb", "--no-defaults", "-h", "192.0.2.50", "-u", "app", "-psecret")...)
	r.Load(20 * time.Millisecond)
	defer r.Halt()
	testwait.Until(t, "rows are written", time.Minute, func() bool { n, _, _ := r.Since(); return n > 20 })
	r.Mark()
	lost, _ := s.named(s.awaitService(s.nodes[0], "db").Node)
	s.pullPlug(lost)
	before, _, _ := r.Since()
	s.step("%s has lost its power", lost.Name())
	testwait.Until(t, "rows are written again", 10*time.Minute, func() bool {
		n, _, _ := r.Since()
		return n > before+20
	})
	_, gap, _ := r.Since()
	r.Halt()
	count, _, _ := r.Since()
	gone, ghosts := r.Verify(t)
	if len(gone) > 0 || len(ghosts) > 0 {
		t.Errorf("of %d acknowledged rows %d are lost: %v; no client sent %v",
			count, len(gone), gone[:min(5, len(gone))], ghosts)
	}
	if !t.Failed() {
		t.Logf("PROOF %d commands from three bare machines to MariaDB; without %s it paused for %.0f s, and has all of "+
			"%d acknowledged rows", ran, lost.Name(), gap.Seconds(), count)
	}
}

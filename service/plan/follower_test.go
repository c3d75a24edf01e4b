package plan

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// web runs with db. An edit of db that contradicts this is refused, or both services keep running.
func TestAnEditDoesNotStopAFollowerPermanently(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(*service.Service){"--exclusive": exclusive, "--apart-from web": apartFrom("web")} {
		db := one("db", on("n1"))
		db.Version = 1
		c := threeVoters(nodes("n1", "n2", "n3"), "n1 n2", db, one("web", with("db"), on("n1")))
		b, err := json.Marshal(c.Services)
		if err != nil {
			t.Fatal(err)
		}
		m := service.New(nil)
		install, err := m.Restore(m.Version(), bytes.NewReader(b))
		if err != nil {
			t.Fatal(err)
		}
		install()
		if _, err := m.Apply(2, &service.Define{Request: "edit", Spec: one("db", edit).Spec, Version: 1,
			Live: true}); err != nil {
			continue
		}
		c.Services = m.State()
		if st, left := Settled(c); st.Services["web"].Owner == nil {
			t.Errorf("after service edit db %s, web runs nowhere: %s", name, left.Waits["web"].Why)
		}
	}
}

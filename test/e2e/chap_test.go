package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestCHAP checks that a target with a bound account requires CHAP at every login, that the secret
// is never disclosed, and that the account survives a restart of the worker.
func TestCHAP(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n3 := c.Node("n3")
	l := lun(t, c, "n3", 1<<20)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	const secret = "twelve-bytes+"
	a := c.Nodes[1].API()
	if _, err := api.Post[api.Account](ctx, a, api.PathAccounts,
		api.AccountCreate{Name: "christina", Secret: secret}); err != nil {
		t.Fatal(err)
	}
	if _, err := api.Post[api.Account](ctx, a, api.PathBindings,
		api.AccountBind{Account: "christina", Target: l.Target}); err != nil {
		t.Fatal(err)
	}
	login := func(user, pass string) error {
		cfg := initiator.Config{InitiatorName: "iqn.2026-11.test:chap"}
		if user != "" {
			cfg.CHAP = &iscsi.CHAPCredentials{User: user, Secret: []byte(pass)}
		}
		s, err := initiator.Login(ctx, n3.IP+":3260", l.Target, cfg)
		if err != nil {
			return err
		}
		return s.Close()
	}
	check := func(when string) {
		t.Helper()
		// Status is no help here: just after a restart it still reports the earlier state.
		c.Wait(when+": n3 accepts the right secret", time.Minute, func() (bool, string) {
			err := login("christina", secret)
			return err == nil, fmt.Sprint(err)
		})
		for _, bad := range [][2]string{{"", ""}, {"christina", "twelve-bytes-"}, {"clyde", secret}} {
			if login(bad[0], bad[1]) == nil {
				t.Errorf("%s: logged in as %q with %q", when, bad[0], bad[1])
			}
		}
	}
	check("first")
	n3.Stop()
	n3.Start()
	check("after a restart")
	for _, n := range c.Nodes {
		if strings.Contains(n.Logs(), secret) {
			t.Errorf("the secret is in the log of %s", n.Name)
		}
	}
	acc, err := api.Get[api.List[api.Account]](ctx, a, api.PathAccounts)
	if err != nil || len(acc.Items) != 1 || strings.Contains(cluster.JSON(acc), secret) {
		t.Errorf("accounts: %s, %v", cluster.JSON(acc), err)
	}
}

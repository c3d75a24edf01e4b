package verbs

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func (a *app) rotateKeysCmd() *cobra.Command {
	const name = "cluster rotate-keys"
	var without, giveUp []string
	c := a.verb("rotate-keys", "Replace the cluster's keys, for example after a node was stolen", nil)
	c.Long = `Replace the cluster's keys without downtime. The command replaces the
certificate authority (CA), the gossip key, and the key that encrypts the CHAP
secrets in the cluster state.

Rotate the keys if a node was stolen or sold, or if a backup of a data directory
was lost. Anyone who has the old keys can issue certificates, and can then do
everything that root on a node can do. Keep such a node off the cluster's
network until the rotation is complete.

Both the old and the new keys are valid until every node has its new
certificate. The command shows which nodes it is waiting for. A node that is
offline gets the new keys when it returns. Use --without NODE to exclude a node
that will not return. To add an excluded node again, run "clusteradm node replace
NODE" on a member, and then "clusteradm leave --force" and "clusteradm join" on
the node.

If you interrupt the command, the rotation continues in the background. Run the
command again to watch its progress.

Open iSCSI sessions, CHAP secrets, volumes, and the tokens of hosts and tenants
stay valid. The rotation invalidates all join tokens and the certificates of all
users, and the command lists them first.`
	c.Example = "  clusteradm cluster rotate-keys\n  clusteradm cluster rotate-keys --without n3"
	c.RunE = func(c *cobra.Command, _ []string) error {
		if a.addr != "" {
			return usagef("", "%s: --addr is not supported, "+
				"because the rotation invalidates the certificate in --certs; run the command on a node", name)
		}
		a.listInvalidated(c.Context())
		const what = "replace the cluster's keys, and invalidate all join tokens and all user and administrator certificates"
		if err := a.confirm(c.Context(), what); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		k, err := call(ctx, a, api.RouteRotateKeys, api.RotateKeys{Without: without, GiveUp: strings.Join(giveUp, ",")})
		if err != nil {
			return err
		}
		ended := k.Ends
		if k, err = a.watchKeys(ctx, name, k); err != nil {
			return err
		}
		k.Ends = ended
		if a.format == "json" || a.format == "yaml" {
			k.APIVersion = api.Version
			return a.writeDoc(a.Out, k)
		}
		fmt.Fprintln(a.Out, "the cluster has new keys; the old keys are no longer valid")
		fmt.Fprintln(a.Err, "Run clusteradm cluster save again: files that were saved before contain the old keys.")
		a.printReplacements(ended)
		return nil
	}
	c.Flags().StringSliceVar(&without, "without", nil,
		"exclude this offline node from the rotation; it must then be replaced and joined again")
	c.Flags().StringSliceVar(&giveUp, "give-up", nil,
		"accept the loss of this volume, whose in-sync replicas are all on excluded nodes")
	return c
}

// watchKeys waits until a key rotation is complete, and prints the unavailable nodes that it is
// waiting for.
func (a *app) watchKeys(ctx context.Context, name string, k api.KeyChange) (api.KeyChange, error) {
	var away []string
	said := ""
	done := func(now api.KeyChange) (bool, error) {
		k, away = now, nil
		if k.Phase == "done" {
			return true, nil
		}
		for _, w := range k.Waiting {
			if w.Away {
				away = append(away, clean(w.Node))
			}
		}
		if s := strings.Join(away, ", "); s != "" && s != said {
			said = s
			fmt.Fprintf(a.Err, "waiting for offline nodes: %s\n", s)
		}
		return false, nil
	}
	if ok, _ := done(k); ok {
		return k, nil
	}
	_, err := poll.Until(ctx, shortWait(), func(ctx context.Context) (api.KeyChange, error) {
		if now, err := get(ctx, a, api.RouteGetKeyRotation); err == nil {
			return now, nil
		}
		return k, nil // even a denial passes, because the nodes replace their certificates one by one
	}, done)
	if err == nil {
		return k, nil
	}
	next := advice.Run("%s", name) + ", to watch the progress"
	if len(away) > 0 {
		next = "start clusterd on the offline nodes, or run " + advice.Run("%s --without %s", name,
			advice.Each(away))
	}
	return k, api.Errorf(api.CodeTimeout, next,
		"the key rotation is not complete yet%s; it continues in the background, "+
			"and the old keys stay valid until it completes",
		waitsFor(k))
}

func waitsFor(k api.KeyChange) string {
	var s []string
	for _, w := range k.Waiting {
		t := clean(w.Node)
		if w.Away {
			t += " (offline)"
		} else if w.Why != "" {
			t += " (" + clean(w.Why) + ")"
		}
		s = append(s, t)
	}
	if len(s) == 0 {
		return ""
	}
	return ": it is waiting for " + strings.Join(s, ", ")
}

// listInvalidated prints the credentials that a rotation will invalidate.
func (a *app) listInvalidated(ctx context.Context) {
	if a.format == "json" || a.format == "yaml" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	l, err := get(ctx, a, api.RouteListCredentials)
	if err != nil {
		a.warn("cannot list the credentials that the rotation invalidates: " + err.Error())
		return
	}
	if slices.ContainsFunc(l.Items, func(c api.Credential) bool { return c.Kind == api.KindHost && !c.EndsWithRotation }) {
		a.warn("the tokens of hosts stay valid, but clusteradm 0.2.0 cannot use them after a rotation; " +
			"upgrade clusteradm on every host that \"clusteradm host list\" shows")
	}
	if ended := slices.DeleteFunc(l.Items, func(c api.Credential) bool { return !c.EndsWithRotation }); len(ended) > 0 {
		fmt.Fprintln(a.Err, "The rotation invalidates these credentials:")
		tableOf(a, ended, credentialView()).write(a.Err, "  ")
	}
}

// printReplacements prints the commands that replace the credentials which a rotation has
// invalidated.
func (a *app) printReplacements(ended []api.Credential) {
	var commands []string
	for _, c := range ended {
		switch name := clean(c.Name); c.Kind {
		case api.KindUser:
			commands = append(commands, advice.Run("user certificate %s DIR", name))
		case api.KindHost:
			commands = append(commands, advice.Run("host token create %s %s.token", name, name))
		}
	}
	if len(commands) > 0 {
		fmt.Fprintln(a.Err, "Replace the invalidated credentials:\n  "+strings.Join(slices.Compact(commands), "\n  "))
	}
	fmt.Fprintln(a.Err,
		"Every other administrator certificate is also invalid now. Create a new one: clusteradm cluster certificate NAME DIR")
}

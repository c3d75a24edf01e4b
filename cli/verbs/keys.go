package verbs

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) rotateKeysCmd() *cobra.Command {
	const name = "cluster rotate-keys"
	var without, giveUp []string
	c := a.verb("rotate-keys", "give the cluster new keys, so that those of lost machines are worth nothing", nil)
	c.Long = `Give the cluster new keys while everything runs: another authority that signs
certificates, another key for gossip, and another one that seals the CHAP secrets in the
log. Do so when a machine was stolen or sold, or a backup of a data folder was lost: who
has one can otherwise make certificates, and with them do everything that root on a node
can. Keep such a machine off the cluster's network until the command is done.

Every node takes part, and both the old and the new keys count until the last one has its
new certificate. The command says for whom it waits. A node that is away gets the new keys
when it is back; one that does not come back is left out with --without NODE, and has to
join anew: clusteradm node remove NODE on a member, clusteradm leave --force on the node,
then clusteradm join. Broken off, the change goes on by itself; run the command again to
watch it.

Open iSCSI sessions, CHAP secrets, volumes, and the tokens of hosts and tenants stay valid.
The rotation invalidates all join tokens and the certificates of all users, and the command
lists them first. Before cluster format 3, it also invalidates the tokens of hosts.`
	c.Example = "  clusteradm cluster rotate-keys\n  clusteradm cluster rotate-keys --without n3"
	c.RunE = func(c *cobra.Command, _ []string) error {
		if a.addr != "" {
			return usagef("", "%s: run it on a node, not with --addr: the certificate in --certs ends with it", name)
		}
		a.listEnded(c.Context())
		const what = "end all join tokens and all users' and administrators' certificates, and give the cluster new keys"
		if err := a.confirm(c.Context(), what); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		k, err := post[api.KeyChange](ctx, a, api.PathKeys, api.RotateKeys{Without: without, GiveUp: strings.Join(giveUp, ",")})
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
		fmt.Fprintln(a.Out, "the cluster has new keys; the old ones are worth nothing any more")
		fmt.Fprintln(a.Err, "Run clusteradm cluster save again: files that were saved before contain the old keys.")
		a.printReplacements(ended)
		return nil
	}
	c.Flags().StringSliceVar(&without, "without", nil,
		"a node that is away and does not come back; it has to join anew")
	c.Flags().StringSliceVar(&giveUp, "give-up", nil,
		"accept the loss of this volume, whose in-sync replicas are all on nodes that are left out")
	return c
}

// watchKeys waits until a key rotation is complete, and prints the unavailable nodes that it is
// waiting for.
func (a *app) watchKeys(ctx context.Context, name string, k api.KeyChange) (api.KeyChange, error) {
	said := ""
	for k.Phase != "done" {
		var away []string
		for _, w := range k.Waiting {
			if w.Away {
				away = append(away, clean(w.Node))
			}
		}
		if s := strings.Join(away, ", "); s != "" && s != said {
			said = s
			fmt.Fprintf(a.Err, "waiting for %s: away\n", s)
		}
		select {
		case <-time.After(300 * time.Millisecond):
		case <-ctx.Done():
			next := "clusteradm " + name + ", to watch it"
			if len(away) > 0 {
				next = "start clusterd there; or clusteradm " + name + " --without " + strings.Join(away, " --without ")
			}
			return k, api.Errorf(api.CodeTimeout, next,
				"the change of the keys is not done yet%s; it goes on by itself, and the old keys count until then",
				waitsFor(k))
		}
		if now, err := get[api.KeyChange](ctx, a, api.PathKeys); err == nil { // a leader election may be in progress
			k = now
		}
	}
	return k, nil
}

func waitsFor(k api.KeyChange) string {
	var s []string
	for _, w := range k.Waiting {
		t := clean(w.Node)
		if w.Away {
			t += " (away)"
		} else if w.Why != "" {
			t += " (" + clean(w.Why) + ")"
		}
		s = append(s, t)
	}
	if len(s) == 0 {
		return ""
	}
	return ": it waits for " + strings.Join(s, ", ")
}

// listEnded prints the credentials that a rotation will invalidate.
func (a *app) listEnded(ctx context.Context) {
	if a.format == "json" || a.format == "yaml" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	l, err := get[api.List[api.Credential]](ctx, a, api.PathCredentials)
	if err != nil {
		a.warn("cannot list the credentials that the rotation invalidates: " + err.Error())
		return
	}
	if slices.ContainsFunc(l.Items, func(c api.Credential) bool { return c.Kind == api.KindHost && !c.EndsWithRotation }) {
		a.warn("the tokens of hosts stay valid, but clusteradm 0.2.0 cannot use them after a rotation; " +
			"upgrade it on every host in clusteradm host list")
	}
	if ended := slices.DeleteFunc(l.Items, func(c api.Credential) bool { return !c.EndsWithRotation }); len(ended) > 0 {
		fmt.Fprintln(a.Err, "The rotation invalidates these credentials:")
		tableOf(a, ended, credentialView()).write(a.Err, "  ")
	}
}

// printReplacements prints the commands that replace the credentials which a rotation has invalidated.
func (a *app) printReplacements(ended []api.Credential) {
	var commands []string
	for _, c := range ended {
		switch name := clean(c.Name); c.Kind {
		case api.KindUser:
			commands = append(commands, "clusteradm user certificate "+name+" DIR")
		case api.KindHost:
			commands = append(commands, "clusteradm host token create "+name+" "+name+".token")
		}
	}
	if len(commands) > 0 {
		fmt.Fprintln(a.Err, "Replace the invalidated credentials:\n  "+strings.Join(slices.Compact(commands), "\n  "))
	}
	fmt.Fprintln(a.Err, "Administrators who were not listed also need new certificates: clusteradm cluster certificate NAME DIR")
}

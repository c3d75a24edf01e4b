package verbs

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
)

func init() { noun((*app).webCmd) }

// consoleFormat is the cluster format that the web console needs.
const consoleFormat = 3

func (a *app) webCmd() *cobra.Command {
	disable := a.verb("disable", "Stop the web console on all nodes", func(ctx context.Context, _ []string) error {
		d, err := call(ctx, a, api.RouteDisableWeb, api.Empty{})
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
	disable.Long = `Stop the web console on all nodes, close all its sessions, and invalidate all
unused links. Users keep their passwords. The next "web link" starts the
console again.`
	return a.group(&cobra.Command{Use: "web", Short: "Manage the web console"},
		a.webLinkCmd(), a.webStatusCmd(), a.webUserCmd(), a.webCertCmd(), a.webNameCmd(), disable)
}

func (a *app) webLinkCmd() *cobra.Command {
	var q api.WebLinkCreate
	var role string
	c := a.verb("link", "Create a one-time link that opens the web console", nil)
	c.RunE = func(c *cobra.Command, _ []string) error {
		help := c.CommandPath() + " --help"
		if q.Role = api.Role(strings.ToLower(role)); c.Flags().Changed("role") && !q.Role.Includes(api.RoleViewer) {
			return usagef(help, "web link: --role must be viewer, operator or admin")
		}
		if c.Flags().Changed("user") && q.User == "" {
			return usagef(help, "web link: --user must not be empty")
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		return a.createWebLink(ctx, q)
	}
	c.Long = `Create a link that works once, and print it. The person who opens it chooses a
password and is logged in. The first link also starts the web console on every
node, on port 7426.

Without --user, the person also chooses the name of a new user, who is an
administrator unless you give --role. With the name of an existing user, the
link replaces that user's password. Treat the link like a password. A new link
for a user invalidates the previous link for that user.`
	c.Example = "  clusteradm web link\n  clusteradm web link --user ann --role operator --valid 1d\n" +
		"  clusteradm web link --user ann"
	f := c.Flags()
	f.StringVar(&q.User, "user", "", "set the password of this user, and create the user if it does not exist")
	f.StringVar(&role, "role", "", "role of the new user: viewer, operator or admin")
	f.Var((*periodFlag)(&q.ValidFor), "valid", "how long the link is valid, at most 7d (default 10m)")
	onlyOnce(c, "user", "role", "valid")
	_ = c.RegisterFlagCompletionFunc("role", // fails only for an unknown flag
		cobra.FixedCompletions([]string{"viewer", "operator", "admin"}, cobra.ShellCompDirectiveNoFileComp))
	return c
}

func (a *app) createWebLink(ctx context.Context, q api.WebLinkCreate) error {
	link, err := call(ctx, a, api.RouteCreateWebLink, q)
	if err != nil {
		return err
	}
	console, isLocal, err := a.awaitConsole(ctx)
	if err != nil {
		return err
	}
	link.URL, link.Fingerprint = console.URL+link.Path, console.Certificate.Fingerprint
	if a.format == "json" || a.format == "yaml" {
		return a.writeDoc(a.Out, link)
	}
	what := "creates a user with the role " + string(link.Role)
	if link.User != "" {
		what = "sets the password of user " + link.User + " (" + string(link.Role) + ")"
	}
	fmt.Fprintln(a.Out, clean(link.URL))
	fmt.Fprintf(a.Err, "This link %s. It works once, until %s.\n", clean(what), when(link.Expires))
	if other := a.managementOrigin(ctx, console.URL); other != "" && isLocal {
		fmt.Fprintf(a.Err, "If your browser does not reach %s, replace that with %s in the link.\n", clean(console.URL), other)
	}
	if console.Certificate.File == "" {
		fmt.Fprintf(a.Err, "The browser will warn about the self-signed certificate of %s. Its SHA-256 fingerprint is\n%s\n",
			clean(console.Node), clean(link.Fingerprint))
	}
	return nil
}

// awaitConsole returns the console of the node that clusteradm is connected to, once it is serving.
// If that node does not start one in time, awaitConsole returns the console of another node, and false.
func (a *app) awaitConsole(ctx context.Context) (console api.WebConsole, isLocal bool, err error) {
	const patience = 5 * time.Second
	began := time.Now()
	_, err = poll.Until(ctx, shortWait(), reader(a, api.RouteGetWebStatus.With(api.None{})), func(s api.WebStatus) (bool, error) {
		own := slices.IndexFunc(s.Consoles, func(c api.WebConsole) bool { return c.Node == s.Node })
		other := slices.IndexFunc(s.Consoles, func(c api.WebConsole) bool { return c.Online && c.Error == "" })
		switch {
		case own >= 0 && s.Consoles[own].Error == "":
			console, isLocal = s.Consoles[own], true
			return true, nil
		case time.Since(began) <= patience:
		case other >= 0:
			console = s.Consoles[other]
			a.warn(s.Node + " does not serve the web console, so the link opens it on " + console.Node)
			return true, nil
		case own >= 0:
			return false, api.Errorf(api.CodeUnreachable, "remove the cause, then run clusteradm web link again",
				"%s cannot serve the web console: %s", s.Node, s.Consoles[own].Error)
		}
		return false, nil
	})
	return console, isLocal, orTimeout(err, api.Errorf(api.CodeTimeout, "clusteradm web status",
		"no node has started the web console; check that listen.web is not off on every node"))
}

// consoleHint returns the address of the web console, or the command that starts it. It returns ""
// unless the output is a terminal, because scripts search the text of status for words such as "web".
func (a *app) consoleHint(ctx context.Context, st api.Status) string {
	if !isTerminal(a.Out) || st.Format.InForce < consoleFormat {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	s, err := get(ctx, a, api.RouteGetWebStatus)
	switch {
	case err != nil, s.Stale && !s.Enabled: // the rest of the status does not depend on the console
		return ""
	case !s.Enabled:
		return "not enabled; to manage the cluster in a browser, run: clusteradm web link"
	}
	hint := "no node is known to serve it; for the reason, run: clusteradm web status"
	for _, c := range slices.Backward(s.Consoles) {
		if consoleState(s, c) == "serving" {
			hint = clean(c.URL)
			if c.Node == s.Node {
				break
			}
		}
	}
	return hint
}

func consoleState(s api.WebStatus, c api.WebConsole) string {
	switch {
	case s.Stale && c.Node != s.Node:
		return "unknown"
	case !c.Online && c.Node != s.Node:
		return "offline"
	case c.Error != "":
		return "failed"
	}
	return "serving"
}

func certificateSource(c api.WebCertificate) string {
	if c.File == "" && c.Fingerprint != "" {
		return "self-signed"
	}
	return dash(c.File)
}

func (a *app) webStatusCmd() *cobra.Command {
	return a.verb("status", "Show the address and state of each node's web console", func(ctx context.Context, _ []string) error {
		s, err := get(ctx, a, api.RouteGetWebStatus)
		switch {
		case err != nil:
			return err
		case a.format == "json" || a.format == "yaml":
			return a.writeDoc(a.Out, s)
		case s.Stale && !s.Enabled:
			fmt.Fprintf(a.Out, "The web console is not running on %s, which has no quorum. Next: clusteradm status\n", clean(s.Node))
			return nil
		case !s.Enabled:
			fmt.Fprintln(a.Out, "The web console is not enabled. Start it with: clusteradm web link")
			return nil
		}
		type console = api.WebConsole
		err = printList(a, api.List[console]{Items: s.Consoles}, view[console]{kind: "WebConsole",
			name: func(c console) string { return c.Node },
			cols: []col[console]{
				{head: "NODE", cell: func(c console) string { return c.Node }},
				{head: "STATE", state: true, cell: func(c console) string { return consoleState(s, c) }},
				{head: "URL", cell: func(c console) string { return c.URL }},
				{head: "CERTIFICATE", cell: func(c console) string { return certificateSource(c.Certificate) }},
				{head: "EXPIRES", cell: func(c console) string { return when(c.Certificate.Expires) }},
				{head: "FINGERPRINT", wide: true, cell: func(c console) string { return dash(c.Certificate.Fingerprint) }},
			}})
		if s.Stale {
			a.warn(s.Node + " has no quorum, so it does not know the state of the other nodes")
		}
		for _, c := range s.Consoles {
			for _, problem := range []string{c.Error, c.Certificate.Error} {
				if problem != "" {
					a.warn(c.Node + ": " + problem)
				}
			}
		}
		return err
	})
}

func (a *app) printWebCertificate(c api.WebCertificate) error {
	if a.format == "json" || a.format == "yaml" {
		return a.writeObject(a.Out, "WebCertificate", c)
	}
	var f fields
	f.add("certificate", certificateSource(c), false)
	f.add("expires", when(c.Expires), false)
	f.add("fingerprint", c.Fingerprint, false)
	if c.Error != "" {
		f.add("error", c.Error, false)
	}
	f.write(a.Out)
	return nil
}

func (a *app) webCertCmd() *cobra.Command {
	use := func(ctx context.Context, q api.WebCertificateSet) error {
		c, err := call(ctx, a, api.RouteSetWebCertificate, q)
		if err != nil {
			return err
		}
		return a.printWebCertificate(c)
	}
	set := a.verb("set CERT KEY", "Use your own certificate on this node", func(ctx context.Context, args []string) (err error) {
		var q api.WebCertificateSet
		if q.CertFile, err = filepath.Abs(args[0]); err != nil {
			return fileError("web cert set", err)
		}
		if q.KeyFile, err = filepath.Abs(args[1]); err != nil {
			return fileError("web cert set", err)
		}
		return use(ctx, q)
	})
	set.Long = `Use the certificate chain in the PEM file CERT and the key in the PEM file KEY
for the web console of this node. Run the command on each node.

The files stay where they are, and the node reloads them when they change, so an
ACME client can renew them. Add the certificate's name with "web name add".`
	set.Example = "  clusteradm web cert set /etc/ssl/san1/fullchain.pem /etc/ssl/san1/privkey.pem"
	set.ValidArgsFunction = nil
	reset := a.verb("reset", "Use a self-signed certificate on this node again", func(ctx context.Context, _ []string) error {
		return use(ctx, api.WebCertificateSet{})
	})
	show := a.verb("show", "Show the certificate of this node's web console", func(ctx context.Context, _ []string) error {
		s, err := get(ctx, a, api.RouteGetWebStatus)
		if err != nil {
			return err
		}
		for _, c := range s.Consoles {
			if c.Node == s.Node && c.Error == "" {
				return a.printWebCertificate(c.Certificate)
			}
		}
		return api.Errorf(api.CodeNotFound, "clusteradm web status", "%s does not serve the web console", s.Node)
	})
	return a.group(&cobra.Command{Use: "cert", Short: "Manage the TLS certificate of this node's web console"}, show, set, reset)
}

func (a *app) webNameCmd() *cobra.Command {
	var node string
	add := a.verb("add NAME", "Accept a host name in the address of the web console", func(ctx context.Context,
		args []string) error {
		d, err := call(ctx, a, api.RouteAddWebName, api.WebName{Name: args[0], Node: node})
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
	add.Long = `Accept a host name in the address of the web console. The console always accepts
IP addresses and the names of the nodes. It refuses other names, so that a
foreign web site cannot reach it by pointing its own name at a node.

A node with a self-signed certificate generates a new one that has the name.`
	add.Example = "  clusteradm web name add san.example.org\n  clusteradm web name add san1.example.org --node n1"
	add.Flags().StringVar(&node, "node", "", "also use the name in links to this node's console")
	onlyOnce(add, "node")
	list := a.verb("list", "List the added host names", func(ctx context.Context, _ []string) error {
		s, err := get(ctx, a, api.RouteGetWebStatus)
		if err != nil {
			return err
		}
		return printList(a, api.List[api.WebName]{APIVersion: api.Version, Kind: "WebNameList", Items: s.Names},
			view[api.WebName]{kind: "WebName", name: func(n api.WebName) string { return n.Name },
				cols: []col[api.WebName]{
					{head: "NAME", cell: func(n api.WebName) string { return n.Name }},
					{head: "NODE", cell: func(n api.WebName) string { return dash(n.Node) }},
				}})
	})
	return a.group(&cobra.Command{Use: "name", Short: "Manage the host names of the web console"},
		add, list, a.deleteVerb("remove NAME", "Stop accepting a host name", byName(api.RouteRemoveWebName)))
}

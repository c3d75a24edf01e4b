package verbs

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func shareUserView() view[api.ShareUser] {
	type user = api.ShareUser
	return view[user]{kind: "ShareUser", name: func(u user) string { return u.Name }, cols: []col[user]{
		{head: "NAME", cell: func(u user) string { return u.Name }},
		{head: "UID", cell: func(u user) string { return fmt.Sprint(u.UID) }},
		{head: "GROUPS", cell: func(u user) string { return dash(join(u.Groups)) }},
		{head: "PASSWORD", cell: func(u user) string { return either(u.SMB, "set", "none") }},
		{head: "USED", right: true, cell: func(u user) string { return size.Format(u.Used) }},
		{head: "QUOTA", right: true, cell: func(u user) string { return formatShareQuota(u.Quota) }},
	}}
}

func (a *app) shareUserCmd() *cobra.Command {
	return a.group(&cobra.Command{Use: "user", Short: "Manage the users of shares"}, a.shareUserCreateCmd(),
		a.listVerb("list", "List the users of shares", listPrinter(a, api.RouteListShareUsers, shareUserView())), a.shareUserEditCmd(),
		a.shareRemoveVerb("share user", api.RouteRemoveShareUser, "Remove a user of shares, and keep the user's files"))
}

// shareUserFlags are the flags that "share user create" and "share user edit" have in common.
type shareUserFlags struct {
	settings      api.ShareUserSettings
	file          string
	prompt, unset bool
}

func (u *shareUserFlags) add(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&u.file, "password-file", "", "read the SMB password from this `FILE`, or from standard input for -")
	f.BoolVar(&u.unset, "no-password", false, "give the user no password, and so no access over SMB")
	f.Func("groups", "the user's `GROUPS`, or none", setList(&u.settings.Groups, "none", parseText))
	f.Func("quota", "limit the user's files on each NAS service to this `SIZE`, or none", setOnce(&u.settings.Quota, parseShareQuota))
}

// readPassword completes the settings with the password that the flags ask for.
func (u *shareUserFlags) readPassword(ctx context.Context, a *app, command string) error {
	switch reads := u.prompt || u.file != ""; {
	case reads && u.unset:
		return usagef(advice.Run("%s --help", command), "%s: --no-password cannot be combined with a password", command)
	case u.unset:
		u.settings.Password = new("")
	case reads:
		password, err := a.readSecret(ctx, command, u.file)
		u.settings.Password = &password
		return err
	}
	return nil
}

// changeShareUser sends a request, and waits until it is in effect. It waits for the permissions of
// existing files only if the user may have lost a right, so that a script can add many users quickly.
func (a *app) changeShareUser(ctx context.Context, request api.Request[api.ShareUser], revokes bool) error {
	u, err := send(ctx, a, request)
	if err != nil {
		return err
	}
	if err := a.awaitShares(ctx, "", revokes); err != nil {
		return err
	}
	return printOne(a, u, shareUserView())
}

// mayLeaveGroup reports whether a user is in a group that is not among groups, or whether that is unknown.
func (a *app) mayLeaveGroup(ctx context.Context, name string, groups []string) bool {
	l, err := get(ctx, a, api.RouteListShareUsers)
	i := slices.IndexFunc(l.Items, func(u api.ShareUser) bool { return u.Name == name })
	return err != nil || i < 0 || slices.ContainsFunc(l.Items[i].Groups, func(g string) bool { return !slices.Contains(groups, g) })
}

func (a *app) shareUserCreateCmd() *cobra.Command {
	var flags shareUserFlags
	var uid *uint32
	c := a.verb("create NAME", "Create a user of shares", func(ctx context.Context, args []string) error {
		flags.prompt = !flags.unset
		if err := flags.readPassword(ctx, a, "share user create"); err != nil {
			return err
		}
		q := api.ShareUserCreate{Name: args[0], UID: uid, Settings: flags.settings}
		return a.changeShareUser(ctx, api.RouteCreateShareUser.With(q), false)
	})
	c.Long = `Create a user whom all NAS services know, and prompt for the SMB password. NFS
identifies users by number, so set --uid to the user's ID on the NFS clients.`
	c.Example = "  clusteradm share user create alice --uid 1001 --groups staff --quota 50G"
	flags.add(c)
	c.Flags().Func("uid", "numeric user `ID` (default: the next unused one from 20000)", setOnce(&uid, parseAccountID))
	return a.withLongTimeout(c)
}

func (a *app) shareUserEditCmd() *cobra.Command {
	var flags shareUserFlags
	c := a.verb("edit NAME", "Change the password, groups or quota of a user", func(ctx context.Context, args []string) error {
		if err := flags.readPassword(ctx, a, "share user edit"); err != nil {
			return err
		}
		if flags.settings == (api.ShareUserSettings{}) {
			return usagef("clusteradm share user edit --help", "share user edit: no setting was given")
		}
		return a.changeShareUser(ctx, api.RouteEditShareUser.With(withName(args[0], flags.settings)),
			flags.settings.Groups != nil && a.mayLeaveGroup(ctx, args[0], *flags.settings.Groups))
	})
	c.ValidArgsFunction = complete(a, api.RouteListShareUsers, shareUserView().name)
	flags.add(c)
	c.Flags().BoolVar(&flags.prompt, "ask-password", false, "prompt for a new SMB password")
	return a.withLongTimeout(c)
}

func shareGroupView() view[api.ShareGroup] {
	type group = api.ShareGroup
	return view[group]{kind: "ShareGroup", name: func(g group) string { return g.Name }, cols: []col[group]{
		{head: "NAME", cell: func(g group) string { return g.Name }},
		{head: "GID", cell: func(g group) string { return fmt.Sprint(g.GID) }},
		{head: "MEMBERS", cell: func(g group) string { return dash(join(g.Members)) }},
	}}
}

func (a *app) shareGroupCmd() *cobra.Command {
	v := shareGroupView()
	var gid *uint32
	create := a.verb("create NAME", "Create a group of users of shares", func(ctx context.Context, args []string) error {
		g, err := call(ctx, a, api.RouteCreateShareGroup, api.ShareGroupCreate{Name: args[0], GID: gid})
		if err != nil {
			return err
		}
		return printOne(a, g, v)
	})
	create.Flags().Func("gid", "numeric group `ID` (default: the next unused one from 20000)", setOnce(&gid, parseAccountID))
	return a.group(&cobra.Command{Use: "group", Short: "Manage the groups of users of shares"}, create,
		a.listVerb("list", "List the groups and their members", listPrinter(a, api.RouteListShareGroups, v)),
		a.shareRemoveVerb("share group", api.RouteRemoveShareGroup, "Remove a group, and keep its members"))
}

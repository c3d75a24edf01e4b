package verbs

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) webUserCmd() *cobra.Command {
	list := a.verb("list", "List the users that can log in to the web console", func(ctx context.Context, _ []string) error {
		l, err := get(ctx, a, api.RouteListWebUsers)
		if err != nil {
			return err
		}
		return printList(a, l, view[api.WebUser]{kind: "WebUser", name: func(u api.WebUser) string { return u.Name },
			cols: []col[api.WebUser]{
				{head: "NAME", cell: func(u api.WebUser) string { return u.Name }},
				{head: "ROLE", cell: func(u api.WebUser) string { return string(u.Role) }},
				{head: "TOTP", cell: func(u api.WebUser) string { return yesNo(u.TOTP) }},
				{head: "SESSIONS", right: true, cell: func(u api.WebUser) string { return strconv.Itoa(u.Sessions) }},
				{head: "LAST LOGIN", cell: func(u api.WebUser) string { return when(u.LastLogin) }},
			}})
	})
	sessions := a.verb("sessions", "List the open sessions of the web console", func(ctx context.Context, _ []string) error {
		l, err := get(ctx, a, api.RouteListWebSessions)
		if err != nil {
			return err
		}
		return printList(a, l, view[api.WebLogin]{kind: "WebSession", name: func(s api.WebLogin) string { return s.ID },
			cols: []col[api.WebLogin]{
				{head: "ID", cell: func(s api.WebLogin) string { return s.ID }},
				{head: "USER", cell: func(s api.WebLogin) string { return s.User }},
				{head: "ADDRESS", cell: func(s api.WebLogin) string { return s.Address }},
				{head: "CREATED", cell: func(s api.WebLogin) string { return when(s.Created) }},
				{head: "LAST ACTIVE", cell: func(s api.WebLogin) string { return when(s.LastActive) }},
				{head: "EXPIRES", wide: true, cell: func(s api.WebLogin) string { return when(s.Expires) }},
			}})
	})
	closeSession := a.deleteVerb("close-session ID", "Close one session of the web console", byID(api.RouteCloseWebSession))
	closeSession.ValidArgsFunction = complete(a, api.RouteListWebSessions, func(s api.WebLogin) string { return s.ID })

	logout := a.deleteVerb("logout NAME", "Close all sessions of a user", byName(api.RouteLogOutWebUser))
	resetTOTP := a.deleteVerb("reset-totp NAME", "Delete the second factor of a user who has lost the device",
		byName(api.RouteResetSecondFactor))
	remove := a.deleteVerb("remove NAME", "Delete the password, the second factor and the sessions of a user",
		byName(api.RouteRemoveWebUser))
	remove.Long = `Delete the password, the second factor and the sessions of a user, who can then
no longer log in to the web console. The user keeps its role and its
certificates. "user remove" deletes those too.`
	for _, c := range []*cobra.Command{logout, resetTOTP, remove} {
		c.ValidArgsFunction = complete(a, api.RouteListWebUsers, func(u api.WebUser) string { return u.Name })
	}
	group := &cobra.Command{Use: "user", Short: "Manage the logins and sessions of the web console",
		Long: `Manage the logins and sessions of the web console. "web link" creates a user or
sets a new password, and "user set" changes a role.`}
	return a.group(group, list, sessions, closeSession, logout, resetTOTP, remove)
}

// The users and their open sessions.

import * as act from "../../actions";
import type { List, User, WebLogin, WebUser } from "../../api.gen";
import { ActionButton } from "../../components/action";
import { Card } from "../../components/layout";
import { Loaded } from "../../components/result";
import { Badge, None, Time } from "../../components/status";
import { type Column, Table } from "../../components/table";
import { useGet, useList } from "../../data/hooks";
import { hasRole, useSession } from "../../data/session";
import * as apiPath from "../../paths.gen";
import { combine, Detail, menuColumn, ResultTable } from "../parts";

function Logins({ own }: { own: string | undefined }) {
  const columns: Column<WebLogin>[] = [
    { header: "User", sort: "user", cell: (l) => <Detail note={l.id === own && "This session"}>{l.user}</Detail> },
    { header: "Address", cell: (l) => l.address },
    { header: "Logged in", sort: "created", optional: true, cell: (l) => <Time value={l.created} /> },
    { header: "Last active", sort: "last_active", optional: true, cell: (l) => <Time value={l.last_active} /> },
    menuColumn(
      (l) => `session ${l.id} of ${l.user}`,
      (l) => [act.closeLogin(l)],
    ),
  ];
  return (
    <Card flush title="Open sessions">
      <ResultTable
        label="Open sessions"
        result={useGet<List<WebLogin>>(apiPath.webSessions, 10)}
        columns={columns}
        rowKey={(l) => l.id}
        pageSize={10}
      />
    </Card>
  );
}

/** Users lists the users of the console and of the API. */
export function Users() {
  const session = useSession();
  const lists = combine(useList<User>(apiPath.users), useGet<List<WebUser>>(apiPath.webUsers, 10));
  const web = (u: User) => lists.data?.[1].items.find((w) => w.name === u.name);
  const columns: Column<User>[] = [
    { header: "User", sort: "name", cell: (u) => u.name },
    { header: "Role", sort: "role", cell: (u) => u.role },
    {
      header: "Console login",
      cell: (u) => (web(u)?.totp ? <Badge state="ok" label="password and code" /> : web(u) ? "password" : <None />),
    },
    { header: "Last login", optional: true, cell: (u) => <Time value={web(u)?.last_login} /> },
    { header: "Certificates", kind: "numeric", optional: true, cell: (u) => u.credentials },
    menuColumn(
      (u) => `user ${u.name}`,
      (u) => [
        act.setRole(u),
        act.resetPassword(u, location.origin),
        web(u)?.totp && act.resetSecondFactor(u),
        act.removeUser(u),
      ],
    ),
  ];
  return (
    <>
      <Card
        flush
        title="Users"
        actions={<ActionButton small primary icon="plus" action={act.addUser(location.origin)} />}
      >
        <Loaded result={lists}>
          {([users]) => <Table label="Users" rows={users.items} columns={columns} rowKey={(u) => u.name} />}
        </Loaded>
      </Card>
      {hasRole(session, "admin") && <Logins own={session?.id} />}
    </>
  );
}

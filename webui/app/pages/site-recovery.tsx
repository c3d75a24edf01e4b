// The progress of the recovery of a lost site. Only clusteradm can start, confirm or forget it.

import type { SiteItem, SiteItemState, SiteRecovery } from "../api.gen";
import { Card, Notice } from "../components/layout";
import { NextStep } from "../components/result";
import { Badge, Time, type Tone } from "../components/status";
import { type Column, Table } from "../components/table";
import { useGet } from "../data/hooks";
import { hasRole, useSession } from "../data/session";
import { sentence } from "../format";
import * as apiPath from "../paths.gen";
import { Detail } from "./parts";

const tones: Partial<Record<SiteItemState, Tone>> = { waiting: "warn", "no-backup": "warn", "left-out": "off" };

const columns: Column<SiteItem>[] = [
  { header: "Object", sort: "name", cell: (item) => <Detail note={item.kind}>{item.name}</Detail> },
  { header: "State", sort: "state", cell: (item) => <Badge state={item.state} tone={tones[item.state]} /> },
  {
    header: "Details",
    cell: (item) => <Detail note={<NextStep text={item.next} />}>{sentence(item.why ?? item.detail ?? "")}</Detail>,
  },
];

/** SiteRecoveryCard shows the recovery of a lost site to an admin, and nothing if there is none. */
export function SiteRecoveryCard() {
  const { data } = useGet<SiteRecovery>(hasRole(useSession(), "admin") ? apiPath.siteRecovery : undefined, 10);
  if (!data?.items) return null;
  return (
    <Card flush title={`Recovery of cluster ${data.cluster}`}>
      <p class="card-note">
        The configuration is from <Time value={data.saved} />. Items that are waiting start with{" "}
        <code>clusteradm site confirm</code>.
      </p>
      {data.warnings?.map((text) => (
        <Notice key={text} tone="warn">
          {sentence(text)}
        </Notice>
      ))}
      <Table
        label="Recovered objects"
        rows={data.items}
        columns={columns}
        rowKey={(i) => `${i.kind} ${i.name}`}
        pageSize={10}
      />
    </Card>
  );
}

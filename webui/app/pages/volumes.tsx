// The list of volumes.

import type { Volume } from "../api.gen";
import { Card, Empty, Page } from "../components/layout";
import { Badge } from "../components/status";
import { type Column, ListTable } from "../components/table";
import { bytes } from "../format";
import { href } from "../router";

const columns: Column<Volume>[] = [
  { header: "Name", sort: "name", cell: (v) => <a href={href("volumes", v.name)}>{v.name}</a> },
  { header: "Health", sort: "health", cell: (v) => <Badge state={v.health} /> },
  { header: "Size", sort: "size", kind: "numeric", cell: (v) => bytes(v.size) },
];

/** VolumesPage lists the volumes. */
export function VolumesPage() {
  return (
    <Page title="Volumes" description="Virtual disks, each with up to three replicas on different nodes.">
      <Card flush>
        <ListTable
          label="Volumes"
          path="/v1/volumes"
          fields="name,health,size"
          sort="-health,name"
          columns={columns}
          rowKey={(v) => v.name}
          empty={<Empty icon="volume" title="There are no volumes yet" />}
        />
      </Card>
    </Page>
  );
}

//! CREATE and DROP of keyspaces and tables, and TRUNCATE.

use std::sync::Arc;

use trefoil_model::{
    Column, ColumnDefinition, ColumnId, CreateKeyspace, CreateTable, DropKeyspace, DropTable, InertOptions, Keyspace,
    KeyspaceId, Table, TableId, TruncateTable, UserTypes,
};

use super::{KnownTable, SchemaEditor, inert, views};
use crate::metadata::apply::{absent, already_exists, check_room_for_one, no_keyspace};
use crate::metadata::level::Admission;
use crate::metadata::{Applied, KEYSPACES_MAX, Reason, Refusal, TABLES_MAX, Verdict, validate};

impl SchemaEditor<'_> {
    pub(in crate::metadata) fn create_keyspace(&mut self, ask: &CreateKeyspace, options: &InertOptions) -> Verdict {
        inert::check_size(&format!("keyspace {}", ask.name), options)?;
        validate::keyspace_name(&ask.name)?;
        if self.schema.names.contains_key(&ask.name) {
            return already_exists(ask.if_not_exists, format!("keyspace {}", ask.name));
        }
        validate::replication(&ask.name, &ask.replication, self.ring).map_err(|mut refusal| {
            let is_lowered = |(region, factor): &(&String, &u32)| {
                self.ring.attainable_factor(region, **factor).is_some_and(|lower| (1..**factor).contains(&lower))
            };
            if let Some((region, factor)) = ask.replication.iter().find(is_lowered) {
                refusal.explanation += &format!(
                    "; to start with fewer, write {{'class': 'NetworkTopologyStrategy', '{region}': {factor}}}"
                );
            }
            refusal
        })?;
        check_room_for_one(self.schema.keyspaces.len(), KEYSPACES_MAX, "keyspaces", format!("keyspace {}", ask.name))?;

        let id = KeyspaceId(self.schema.next_keyspace);
        self.schema.next_keyspace += 1;
        let keyspace = Keyspace { id, name: ask.name.clone(), replication: ask.replication.clone() };
        self.schema.keyspaces.insert(id, Arc::new(keyspace));
        if !options.is_empty() {
            self.schema.keyspace_options.insert(id, options.clone());
        }
        Ok(Applied::Changed)
    }

    pub(in crate::metadata) fn drop_keyspace(&mut self, ask: &DropKeyspace) -> Verdict {
        let Some(names) = self.schema.names.get(&ask.name) else {
            return absent(ask.if_exists, no_keyspace(&ask.name));
        };
        names.tables.values().try_for_each(|table| self.loads.not_under_restore(self.schema, self.rewinds, *table))?;

        self.schema.keyspaces.remove(&names.id);
        for id in names.tables.values() {
            self.schema.tables.remove(id);
            self.schema.dropped.insert(*id);
        }
        self.schema.types.retain(|(keyspace, _), _| *keyspace != ask.name);
        Ok(Applied::Changed)
    }

    pub(in crate::metadata) fn create_table(&mut self, id: TableId, ask: &CreateTable) -> Verdict {
        let names = self.schema.names.get(&ask.keyspace).ok_or_else(|| no_keyspace(&ask.keyspace))?;
        let subject = format!("table {}.{}", ask.keyspace, ask.name);
        if names.tables.contains_key(&ask.name) || self.schema.view_named(&ask.keyspace, &ask.name).is_some() {
            return already_exists(ask.if_not_exists, subject);
        }

        let columns = with_types(&subject, &ask.keyspace, &ask.columns, &self.schema.types)?;
        let ask = &CreateTable { columns, ..ask.clone() };
        validate::table(ask)?;
        ask.columns.iter().try_for_each(|column| self.level.admit_column(&subject, column.kind, &column.ty))?;
        self.schema.never_used(id, &subject)?;
        check_room_for_one(self.schema.tables.len(), TABLES_MAX, "tables", subject)?;

        let columns = ask.columns.iter().zip(1..).map(|(column, number)| Column {
            id: ColumnId(number),
            name: column.name.clone(),
            ty: column.ty.clone(),
            kind: column.kind,
        });
        let table = Table {
            id,
            keyspace: names.id,
            name: ask.name.clone(),
            version: 1,
            columns: columns.collect(),
            options: ask.options.clone(),
        };

        let next_column = table.columns.len() as u32 + 1;
        self.schema.tables.insert(id, KnownTable { table: Arc::new(table), next_column });
        Ok(Applied::Changed)
    }

    pub(in crate::metadata) fn drop_table(&mut self, ask: &DropTable) -> Verdict {
        self.schema.not_a_view(&ask.keyspace, &ask.name)?;
        let id = match self.schema.find_table(&ask.keyspace, &ask.name) {
            Ok(id) => id,
            Err(refusal) => return absent(ask.if_exists, refusal),
        };
        self.loads.not_under_restore(self.schema, self.rewinds, id)?;
        if let Some(table) = self.schema.table(id) {
            views::has_none(&format!("table {}.{}", ask.keyspace, ask.name), table, "drop it")?;
        }

        self.schema.tables.remove(&id);
        self.schema.dropped.insert(id);
        Ok(Applied::Changed)
    }

    /// Gives the table a new ID under the same name. The old ID counts as dropped.
    pub(in crate::metadata) fn truncate_table(&mut self, id: TableId, ask: &TruncateTable) -> Verdict {
        let old = self.schema.find_table(&ask.keyspace, &ask.name)?;
        self.loads.not_under_restore(self.schema, self.rewinds, old)?;
        self.schema.never_used(id, &format!("table {}.{}", ask.keyspace, ask.name))?;

        if let Some(KnownTable { table, next_column }) = self.schema.tables.remove(&old) {
            let table = Table { id, version: table.version.saturating_add(1), ..Table::clone(&table) };
            self.schema.tables.insert(id, KnownTable { table: Arc::new(table), next_column });
            self.schema.dropped.insert(old);
        }
        Ok(Applied::Changed)
    }
}

/// The requested columns, with the fields of their user-defined types resolved.
pub(super) fn with_types(
    subject: &str,
    keyspace: &str,
    columns: &[ColumnDefinition],
    known: &UserTypes,
) -> Result<Vec<ColumnDefinition>, Refusal> {
    let whole = |column: &ColumnDefinition| {
        validate::own_types(subject, keyspace, &column.ty)?;
        let ty = column.ty.resolved(known).map_err(|unknown| {
            let explanation = format!("column {} has type {}: {unknown}", column.name, column.ty);
            Refusal::new(Reason::UnknownType, subject, explanation)
        })?;
        Ok(ColumnDefinition { ty, ..column.clone() })
    };
    columns.iter().map(whole).collect()
}

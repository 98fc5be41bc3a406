//! Parses the statements about roles, users and permissions.

use trefoil_meta::cql::Cursor;
use trefoil_meta::cql::constants::Constant;
use trefoil_meta::cql::lexer::Kind;

use super::admin::{Grant, Permission, Resource, RoleOptions, RoleStatement, Secret};
use super::expr::LiteralKind;
use super::parser::Parser;
use crate::{Error, Result};

const PERMISSIONS: [(&str, Permission); 10] = [
    ("CREATE", Permission::Create),
    ("ALTER", Permission::Alter),
    ("DROP", Permission::Drop),
    ("SELECT", Permission::Select),
    ("MODIFY", Permission::Modify),
    ("AUTHORIZE", Permission::Authorize),
    ("DESCRIBE", Permission::Describe),
    ("EXECUTE", Permission::Execute),
    ("UNMASK", Permission::Unmask),
    ("SELECT_MASKED", Permission::SelectMasked),
];

/// Takes a statement about roles if one is next.
pub(super) fn statement(parser: &mut Parser) -> Result<Option<RoleStatement>> {
    let verb = parser.token;
    let object = parser.peek(1);
    if (verb.is("ADD") || verb.is("DROP")) && object.is("IDENTITY") {
        return Err(Error::invalid("ADD IDENTITY and DROP IDENTITY are not supported; a certificate names its role"));
    }
    if (object.is("ROLE") || object.is("USER")) && ["CREATE", "ALTER", "DROP"].iter().any(|word| verb.is(word)) {
        definition(parser).map(Some)
    } else if verb.is("GRANT") || verb.is("REVOKE") {
        grant_or_revoke(parser).map(Some)
    } else {
        parser.after("LIST", list)
    }
}

/// CREATE, ALTER or DROP of a role or a user.
fn definition(parser: &mut Parser) -> Result<RoleStatement> {
    let verb = parser.advance();
    let is_user = parser.advance().is("USER");
    let conditional = parser.clause(if verb.is("CREATE") { "IF NOT EXISTS" } else { "IF EXISTS" })?;
    // The name of a user keeps its case.
    let keeps_case = is_user && parser.token.kind == Kind::Word && parser.token.is_name();
    let name = if keeps_case { parser.advance().text.to_owned() } else { role(parser)? };

    if verb.is("DROP") {
        return Ok(RoleStatement::Drop { name, if_exists: conditional });
    }

    let mut options = if is_user { user_options(parser)? } else { role_options(parser)? };
    if options.password.is_some() && options.hashed_password.is_some() {
        return Err(parser.error("give either PASSWORD or HASHED PASSWORD, not both"));
    }

    if verb.is("ALTER") {
        return Ok(RoleStatement::Alter { name, options, if_exists: conditional });
    }
    if is_user {
        options.login = Some(true);
    }
    Ok(RoleStatement::Create { name, options, if_not_exists: conditional })
}

fn user_options(parser: &mut Parser) -> Result<RoleOptions> {
    let mut options = RoleOptions::default();
    if parser.accept("WITH") {
        let option = if parser.accept("HASHED") { &mut options.hashed_password } else { &mut options.password };
        parser.expect("PASSWORD")?;
        *option = Some(password(parser)?);
    }
    options.superuser = parser.choose(&[("SUPERUSER", true), ("NOSUPERUSER", false)]);
    Ok(options)
}

fn role_options(parser: &mut Parser) -> Result<RoleOptions> {
    let mut options = RoleOptions::default();
    if parser.accept("WITH") {
        parser.separated("AND", |parser| role_option(parser, &mut options))?;
    }
    Ok(options)
}

fn role_option(parser: &mut Parser, options: &mut RoleOptions) -> Result<()> {
    let is_repeated = if parser.clause("PASSWORD =")? {
        options.password.replace(password(parser)?).is_some()
    } else if parser.clause("HASHED PASSWORD =")? {
        options.hashed_password.replace(password(parser)?).is_some()
    } else if parser.clause("SUPERUSER =")? {
        options.superuser.replace(boolean(parser)?).is_some()
    } else if parser.clause("LOGIN =")? {
        options.login.replace(boolean(parser)?).is_some()
    } else if parser.token.is("ACCESS") && parser.peek(2).is("ALL") {
        // Every role has this access.
        parser.expect(if parser.peek(1).is("TO") { "ACCESS TO ALL DATACENTERS" } else { "ACCESS FROM ALL CIDRS" })?;
        false
    } else if parser.token.is("ACCESS") {
        return Err(Error::invalid("limiting a role to datacenters or CIDR groups (ACCESS) is not supported"));
    } else if parser.token.is("OPTIONS") {
        return Err(Error::invalid("custom role options (OPTIONS) are not supported"));
    } else {
        return Err(parser.unexpected("PASSWORD, LOGIN or SUPERUSER"));
    };
    if is_repeated { Err(parser.error("an option of the role is given twice")) } else { Ok(()) }
}

/// Parses a password. The error does not quote the token that was found instead.
fn password(parser: &mut Parser) -> Result<Secret> {
    if !parser.is_literal(LiteralKind::String) {
        return Err(parser.error("expected a password in single quotes"));
    }
    Ok(Secret(parser.advance().content()))
}

fn boolean(parser: &mut Parser) -> Result<bool> {
    if !parser.is_literal(LiteralKind::Boolean) {
        return Err(parser.unexpected("true or false"));
    }
    Ok(parser.advance().text.eq_ignore_ascii_case("true"))
}

fn role(parser: &mut Parser) -> Result<String> {
    if parser.is_literal(LiteralKind::String) { Ok(parser.advance().content()) } else { parser.name("a role name") }
}

fn grant_or_revoke(parser: &mut Parser) -> Result<RoleStatement> {
    let grants = parser.advance().is("GRANT");
    let preposition = if grants { "TO" } else { "FROM" };
    let recipient = |parser: &mut Parser| parser.expect(preposition).and_then(|()| role(parser));

    if parser.peek(1).is(preposition) {
        let role = role(parser)?;
        let grantee = recipient(parser)?;
        return Ok(if grants {
            RoleStatement::GrantRole { role, grantee }
        } else {
            RoleStatement::RevokeRole { role, grantee }
        });
    }

    let permissions = permissions(parser)?;
    parser.expect("ON")?;
    let grant = Grant { permissions, resource: resource(parser)?, role: recipient(parser)? };
    Ok(if grants { RoleStatement::Grant(grant) } else { RoleStatement::Revoke(grant) })
}

fn list(parser: &mut Parser) -> Result<RoleStatement> {
    if parser.accept("USERS") {
        return Ok(RoleStatement::ListUsers);
    }
    if parser.accept("ROLES") {
        return Ok(RoleStatement::ListRoles {
            of: parser.after("OF", role)?,
            recursive: !parser.accept("NORECURSIVE"),
        });
    }
    Ok(RoleStatement::ListPermissions {
        permissions: permissions(parser)?,
        resource: parser.after("ON", resource)?,
        of: parser.after("OF", role)?,
        recursive: !parser.accept("NORECURSIVE"),
    })
}

fn permissions(parser: &mut Parser) -> Result<Vec<Permission>> {
    if parser.accept("ALL") {
        parser.accept("PERMISSIONS");
        return Ok(Vec::new());
    }
    parser.separated(",", |parser| {
        let permission =
            parser.choose(&PERMISSIONS).ok_or_else(|| parser.unexpected("a permission, such as SELECT"))?;
        parser.accept("PERMISSION");
        Ok(permission)
    })
}

fn resource(parser: &mut Parser) -> Result<Resource> {
    let keyspace = |parser: &mut Parser| parser.name("a keyspace name");
    let first = parser.token;
    let second = parser.peek(1);
    // A table may be called `all`, `role` or `function`.
    let is_keyword = second.is_name() || second.kind == Kind::Literal(Constant::String);
    let kind = if first.is("ALL") { second } else { first };
    if is_keyword && ["FUNCTION", "FUNCTIONS", "MBEAN", "MBEANS"].iter().any(|word| kind.is(word)) {
        return Err(Error::invalid("permissions on functions and MBeans are not supported"));
    }

    if is_keyword && parser.accept("ALL") {
        if parser.clause("TABLES IN KEYSPACE")? {
            keyspace(parser).map(Resource::AllTables)
        } else if parser.accept("ROLES") {
            Ok(Resource::AllRoles)
        } else {
            parser.expect("KEYSPACES").map(|()| Resource::AllKeyspaces)
        }
    } else if is_keyword && parser.accept("ROLE") {
        role(parser).map(Resource::Role)
    } else if parser.accept("KEYSPACE") {
        keyspace(parser).map(Resource::Keyspace)
    } else {
        parser.choose(&[("TABLE", ()), ("COLUMNFAMILY", ())]);
        parser.qualified_name("a table name, KEYSPACE or ALL KEYSPACES").map(Resource::Table)
    }
}

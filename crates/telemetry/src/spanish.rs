//! The log format with `ES_LIDER`: short lines, for three terminals side by side. The events of an
//! ordinary start and stop are in Spanish.

use std::collections::BTreeMap;
use std::fmt;

use bitacora_os::clock::{Clock, SystemClock, rfc3339};
use tracing::field::Field;
use tracing::{Event, Level};
use tracing_subscriber::Registry;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};

/// Details of the start that this format omits.
const OMITTED_EVENTS: [&str; 3] = ["starting", "log_opened", "signal"];

pub(super) struct SpanishFormat;

impl FormatEvent<Registry, DefaultFields> for SpanishFormat {
    fn format_event(
        &self,
        context: &FmtContext<'_, Registry, DefaultFields>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = BTreeMap::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            fields.insert(
                field.name(),
                format!("{value:?}").trim_matches('"').to_owned(),
            );
        });
        let name = fields.get("event").map_or("", String::as_str);
        // `log_opened` has the field `torn_bytes` if recovery has found an incomplete last write in
        // the log. That is not routine, so the event is printed.
        let is_routine =
            *event.metadata().level() == Level::INFO && !fields.contains_key("torn_bytes");
        if is_routine && OMITTED_EVENTS.contains(&name) {
            return Ok(());
        }
        let now = rfc3339(SystemClock::new().wall_unix_ms());
        let time = now.split_once('T').map_or(&*now, |(_, time)| time);
        write!(out, "{time} {:>5} ", event.metadata().level())?;
        match translate(name, &fields) {
            Some(text) => out.write_str(&text)?,
            None => context.format_fields(out.by_ref(), event)?,
        }
        writeln!(out)
    }
}

fn translate(event: &str, fields: &BTreeMap<&str, String>) -> Option<String> {
    Some(match event {
        "waiting" => match fields.get("misdirected") {
            Some(nodes) => format!("{nodes} no encuentra a este nodo: corrige su URL_LIDER"),
            None => format!(
                "Esperando a {} para crear el clúster",
                fields.get("absent")?
            ),
        },
        "waiting_for_leader" => "Esperando un líder; si tarda, ejecuta bitacora doctor".to_owned(),
        "member_found" => format!("Un miembro responde en {}", fields.get("url")?),
        "started" => format!("Nodo listo en {}", fields.get("listen")?),
        "joining" => "Uniéndose al clúster".to_owned(),
        "admitted" => format!("Nuevo miembro: {}", fields.get("name")?),
        "promoted" => "Este nodo vota desde ahora".to_owned(),
        "fault_injection" => "Este nodo permite simular fallas".to_owned(),
        "shutdown" if !fields.contains_key("error") => "Deteniendo el nodo".to_owned(),
        "stopped" => "Nodo detenido".to_owned(),
        _ => return None,
    })
}

//! `POST /switchover`: a person moves the master of one shard. Any node chooses the replica, and
//! passes the request to it. The rules of that replica then take over as from a master that stops.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hive_http::admin::requester;
use hive_http::response::{HttpResponse, admin_response, build_response};
use hive_http::server::query_parameter;
use hyper::StatusCode;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::http::Published;
use crate::peers::ReportClient;
use crate::report::{Refusal, Report};

pub const SWITCHOVER_PATH: &str = "/switchover";
/// Redis abandons an attempt after 5 s. None begins after the first of these times, so the master
/// does not change after the command has reported a failure.
const REQUEST_TIME: Duration = Duration::from_secs(6);
const RESULT_TIMEOUT: Duration = Duration::from_secs(12);

/// The requester of a switchover to this node. The name is dropped when the request ends.
pub(crate) type PendingRequester = watch::Sender<std::sync::Weak<String>>;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("this is a Redis Cluster: name the shard with --shard, or its new master with --to")]
    NoShard,
    #[error("no node {0} answers")]
    NoNode(String),
    #[error("shard {0} has no master that answers")]
    NoMaster(String),
    #[error("{0} is the master already")]
    IsMaster(String),
    #[error("slots of this shard are moving: try again after the resize")]
    Resize,
    #[error("no replica that could take over is ready and in sync: a new one may wait for DNS")]
    NoReplica,
}

/// Chooses the replica: a current one, and of those one on a machine with few masters.
fn choose<'a>(
    reports: &[&'a Report],
    shard: Option<&str>,
    to: Option<&str>,
) -> Result<&'a Report, Obstacle> {
    let is_named = |it: &&Report| to.is_none_or(|to| it.member == to || it.ip.to_string() == to);
    let is_in_shard = |it: &&Report| shard.is_none_or(|shard| it.shard.to_string() == shard);
    let named: Vec<&Report> =
        reports.iter().copied().filter(is_named).filter(is_in_shard).collect();
    let number = match (named.first(), shard, to) {
        (_, None, None) => return Err(Obstacle::NoShard),
        (None, Some(shard), Some(to)) => {
            return Err(Obstacle::NoNode(format!("{to} of shard {shard}")));
        }
        (None, Some(shard), None) => return Err(Obstacle::NoNode(format!("of shard {shard}"))),
        (None, None, Some(to)) => return Err(Obstacle::NoNode(to.to_owned())),
        (Some(report), ..) => report.shard,
    };
    let masters = || {
        let all = reports.iter().filter_map(|it| Some((*it, it.server()?)));
        all.filter(|(_, server)| server.open && server.table.myself.has_slots())
    };
    let master =
        masters().filter(|(it, _)| it.shard == number).max_by_key(|(_, it)| it.table.myself.epoch);
    let (report, master) = master.ok_or_else(|| Obstacle::NoMaster(number.to_string()))?;
    if to.is_some() && named.contains(&report) {
        return Err(Obstacle::IsMaster(report.member.clone()));
    } else if master.migrating {
        return Err(Obstacle::Resize);
    }
    let can_take_over = |report: &&Report| {
        let replica =
            report.server().filter(|it| it.table.myself.master() == Some(master.table.myself.id));
        report.is_ready()
            && replica.is_some_and(|it| it.is_current() && it.refusal != Some(Refusal::Disk))
    };
    let rank =
        |it: &&'a Report| (masters().filter(|(m, _)| m.machine == it.machine).count(), &it.member);
    named.into_iter().filter(can_take_over).min_by_key(rank).ok_or(Obstacle::NoReplica)
}

/// Serves an authorized request at the node that has published `published`.
pub(crate) async fn serve(
    query: Option<&str>,
    reports: &[&Report],
    client: &ReportClient,
    pending: &PendingRequester,
    mut published: watch::Receiver<Option<Arc<Published>>>,
) -> HttpResponse {
    let parameter = |name| query_parameter(query, name).filter(|it| !it.is_empty());
    let chosen = match choose(reports, parameter("shard").as_deref(), parameter("to").as_deref()) {
        Ok(chosen) => chosen,
        Err(it @ Obstacle::IsMaster(_)) => {
            return admin_response(StatusCode::OK, "done", &it.to_string());
        }
        Err(it) => {
            return admin_response(StatusCode::UNPROCESSABLE_ENTITY, "unfit", &it.to_string());
        }
    };
    let Report { member, shard, ip, .. } = chosen;
    if published.borrow().as_ref().is_none_or(|it| it.report.ip != *ip) {
        return forward(query, chosen, client).await;
    }
    let request = Arc::new(requester(query, None).to_string());
    pending.send_replace(Arc::downgrade(&request));
    tokio::spawn(async move {
        tokio::time::sleep(REQUEST_TIME).await;
        drop(request);
    });
    let is_master = |it: &Option<Arc<Published>>| {
        it.as_ref().and_then(|it| it.report.server()).is_some_and(|it| it.table.myself.has_slots())
    };
    match timeout(RESULT_TIMEOUT, published.wait_for(is_master)).await {
        Ok(Ok(_)) => admin_response(
            StatusCode::OK,
            "done",
            &format!("{member} is the master of shard {shard}"),
        ),
        _ => failure(&format!("{member} has not taken over within {} s", RESULT_TIMEOUT.as_secs())),
    }
}

/// The receiver has just shown by its report that it has the secret. The first `to` of a query counts.
async fn forward(query: Option<&str>, chosen: &Report, client: &ReportClient) -> HttpResponse {
    let addr = SocketAddr::new(chosen.ip, client.port).to_string();
    let path = format!("{SWITCHOVER_PATH}?to={}&{}", chosen.ip, query.unwrap_or_default());
    let secret = client.keyring.secrets().first().map(|it| it.text().clone());
    let request = hive_http::client::fetch(&addr, "POST", &path, "", secret.as_ref());
    match timeout(RESULT_TIMEOUT + RESULT_TIMEOUT / 4, request).await {
        Ok(Ok(Some(response))) if response.code == 405 => {
            failure(&format!("{} runs a version without switchovers: upgrade it", chosen.member))
        }
        Ok(Ok(Some(response))) => {
            let code = StatusCode::from_u16(response.code).unwrap_or(StatusCode::BAD_GATEWAY);
            build_response(code, "application/json", response.body.into())
        }
        _ => failure(&format!("{} does not answer", chosen.member)),
    }
}

fn failure(text: &str) -> HttpResponse {
    admin_response(StatusCode::INTERNAL_SERVER_ERROR, "failed", text)
}

//! Test cases that compare the Cluster (membership) service of etcd and `xebec store` on a single member.

use anyhow::Result;
use xebec_proto::etcdserverpb as pb;

use crate::store::etcd_compare::session::Session;

crate::cases!("cluster":
    list, bad_urls, unknown_members, promote_a_voter, own_url, remove_the_only_member, update_itself, learners_come_and_go,
);

async fn list(s: &mut Session) -> Result<()> {
    for linearizable in [false, true] {
        let response = s.cluster().member_list(pb::MemberListRequest { linearizable }).await;
        s.record("list", response)?;
    }
    Ok(())
}

fn add(urls: &[&str], is_learner: bool) -> pb::MemberAddRequest {
    pb::MemberAddRequest { peer_ur_ls: urls.iter().map(|url| (*url).to_owned()).collect(), is_learner }
}

async fn bad_urls(s: &mut Session) -> Result<()> {
    for urls in [
        &[][..],
        &[""],
        &["nonsense"],
        &["127.0.0.1:1"],
        &["http://127.0.0.1"],
        &["ftp://127.0.0.1:1"],
        &["http://127.0.0.1:1/path"],
    ] {
        let response = s.cluster().member_add(add(urls, true)).await;
        s.record("add", response)?;
        s.settle().await?;
    }
    Ok(())
}

async fn unknown_members(s: &mut Session) -> Result<()> {
    let id = 12_345;
    let response = s.cluster().member_remove(pb::MemberRemoveRequest { id }).await;
    s.record("remove", response)?;
    s.settle().await?;
    let peer_ur_ls = vec!["http://127.0.0.1:1".to_owned()];
    let response = s.cluster().member_update(pb::MemberUpdateRequest { id, peer_ur_ls }).await;
    s.record("update", response)?;
    s.settle().await?;
    Ok(())
}

async fn own(s: &mut Session) -> Result<pb::Member> {
    let response = s.cluster().member_list(pb::MemberListRequest::default()).await?.into_inner();
    Ok(response.members.into_iter().next().unwrap_or_default())
}

async fn promote_a_voter(s: &mut Session) -> Result<()> {
    let id = own(s).await?.id;
    let response = s.cluster().member_promote(pb::MemberPromoteRequest { id }).await;
    s.record("promote", response)?;
    s.settle().await?;
    Ok(())
}

async fn own_url(s: &mut Session) -> Result<()> {
    let member = own(s).await?;
    let request = pb::MemberAddRequest { peer_ur_ls: member.peer_ur_ls, is_learner: true };
    let response = s.cluster().member_add(request).await;
    s.record("add", response)?;
    s.settle().await?;
    Ok(())
}

async fn remove_the_only_member(s: &mut Session) -> Result<()> {
    let id = own(s).await?.id;
    let response = s.cluster().member_remove(pb::MemberRemoveRequest { id }).await;
    s.record("remove", response)?;
    s.settle().await?;
    Ok(())
}

async fn update_itself(s: &mut Session) -> Result<()> {
    let member = own(s).await?;
    let request = pb::MemberUpdateRequest { id: member.id, peer_ur_ls: member.peer_ur_ls };
    let response = s.cluster().member_update(request).await;
    s.record("update", response)?;
    s.settle().await?;
    Ok(())
}

async fn learners_come_and_go(s: &mut Session) -> Result<()> {
    let response = s.cluster().member_add(add(&["http://127.0.0.1:1"], true)).await;
    let added = s.record("add", response)?.and_then(|response| response.member);
    s.settle().await?;
    let Some(added) = added else { return Ok(()) };
    let response = s.cluster().member_list(pb::MemberListRequest { linearizable: true }).await;
    s.record("list", response)?;
    let response = s.cluster().member_promote(pb::MemberPromoteRequest { id: added.id }).await;
    s.record("promote", response)?;
    s.settle().await?;
    for _ in 0..2 {
        let response = s.cluster().member_remove(pb::MemberRemoveRequest { id: added.id }).await;
        s.record("remove", response)?;
        s.settle().await?;
    }
    Ok(())
}
